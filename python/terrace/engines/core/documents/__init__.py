"""Reuse of documents at any position of a prompt: the parts that depend on no engine."""
