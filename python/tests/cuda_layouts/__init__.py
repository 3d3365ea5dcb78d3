"""The connector over the KV caches that vLLM lays out for GPUs, with patterns for kernels."""
