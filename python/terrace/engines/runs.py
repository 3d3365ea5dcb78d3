"""How many blocks the adapters store as one object: see Namespace.open_runs()."""

from terrace.engines.options import whole

RUN_TOKENS = 256  # the default of the option run_tokens
RUN_TOKENS_CHECK = whole(0, 1024)
RUN_BYTES_MAX = 32 << 20


def blocks_per_run(
    tokens_max: int, block_tokens: int, block_bytes: int, bytes_max: int = RUN_BYTES_MAX
) -> int:
    """A power of two, so that ranks with similar blocks agree. 1: no runs."""
    fitting = max(1, min(tokens_max // block_tokens, bytes_max // block_bytes))
    return 1 << (fitting.bit_length() - 1)
