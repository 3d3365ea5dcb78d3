"""Parts for benchmarks of an engine without a model: processes, a simple GPU, and arrivals."""
