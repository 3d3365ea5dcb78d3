"""The connector and the secondary tier for vLLM."""
