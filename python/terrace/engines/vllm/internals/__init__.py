"""All that Terrace uses of vLLM. No other module imports vLLM or reads its objects.

needs.py lists the names by feature, and the adapters probe them at the start. Each other file
offers one part of vLLM in terms that are the same for all releases.
"""
