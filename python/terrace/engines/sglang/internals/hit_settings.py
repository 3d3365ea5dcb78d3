"""The settings of HiCache under which SGLang misses what its storage has."""

from __future__ import annotations

from collections.abc import Iterator

from terrace.engines.sglang.internals.identity import all_options
from terrace.engines.sglang.internals.running import RunningEngine, find_controller

_STORED_WHEN = {
    "write_back": "the GPU evicts it",
    "write_through_selective": "a second request uses it",
}


def settings_that_miss() -> Iterator[str]:
    """A warning for each. Call it while SGLang attaches the backend. The policies of a late attach
    are not yet among SGLang's options then."""
    options = all_options()
    write_policy = getattr(find_controller(), "write_policy", "")
    if write_policy in _STORED_WHEN:
        yield (
            f"with --hicache-write-policy {write_policy}, SGLang stores a page only when "
            f"{_STORED_WHEN[write_policy]}. With a host cache, it may also find nothing behind a "
            "prefix that only the GPU has, such as a system prompt. Use write_through"
        )
    tree = getattr(RunningEngine().scheduler, "tree_cache", None)
    launch_policy = options.get("hicache_storage_prefetch_policy")
    if getattr(tree, "prefetch_stop_policy", launch_policy) == "best_effort":
        yield (
            "with --hicache-storage-prefetch-policy best_effort, SGLang does not wait for a load, "
            "so only requests that wait in its queue can hit. Use timeout or wait_complete"
        )
