"""Methods that keep or fetch only the important tokens of a context.
docs/engines/token-selection.md is the manual. A Method combines plug-ins, and catalog.py names the
published combinations.

    store.cache(ids, "kvzip", 0.25)
    store.cache(ids, Method(scores.SnapKv(window=32), budgets.AdaKv()), 0.25)
"""

from terrace.engines.transformers.importance import budgets, eviction, presses, scores
from terrace.engines.transformers.importance.catalog import method_of
from terrace.engines.transformers.importance.method import Method

__all__ = ["Method", "budgets", "eviction", "method_of", "presses", "scores"]
