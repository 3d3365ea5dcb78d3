"""The matrix of vLLM over Terrace; see __main__.py."""
