"""The parts of fleet_serving.py."""
