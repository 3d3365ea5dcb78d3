"""The parts of serving.py. connector_cost.py shares its processes."""
