"""The parts of serving.py. connector_cost.py and fleet_serving.py share its processes."""
