"""The parts of large_node.py."""
