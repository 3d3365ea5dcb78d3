"""The prompts that an engine's own cache holds, so that a full node evicts its copies first."""
