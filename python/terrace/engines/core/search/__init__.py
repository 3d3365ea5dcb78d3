"""Finds what the nodes have of a prompt, and how long its load would take."""
