"""Reuse of documents at other positions. It builds on extra forward passes."""
