"""Writes the table of docs/engines/models.md: which features each family of models gets in vLLM."""
