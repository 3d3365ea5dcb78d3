"""vLLM 0.36 without a model: its own scheduler, cache manager and driver of connectors, and a real
connector on every rank. Tests of the queue and the fleet benchmark share it."""
