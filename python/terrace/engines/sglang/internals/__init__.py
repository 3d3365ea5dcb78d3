"""All that Terrace uses of SGLang. No other module imports SGLang or reads its objects.

needs.py lists the names by feature, and the adapter probes them at the start.
"""
