"""The parts of shared_tier.py."""
