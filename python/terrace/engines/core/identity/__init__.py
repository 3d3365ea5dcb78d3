"""What decides the KV of an engine, for all adapters: its weights and its settings."""
