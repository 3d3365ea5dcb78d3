"""The parts of whole_prompts.py."""
