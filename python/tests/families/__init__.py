"""Writes the table of docs/models.md: which features each family of models gets in vLLM."""
