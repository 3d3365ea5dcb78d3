"""The salt of the saves, which stands for the weights of all ranks."""

from __future__ import annotations

from terrace.engines.core.guard import Guard
from terrace.engines.sglang.internals.linker import Tree
from terrace.engines.sglang.internals.weights import weights


class SaveSalt:
    """Only for the scheduler's thread."""

    def __init__(self, tree: Tree, guard: Guard, *, always_asks_ranks: bool) -> None:
        self._tree = tree
        self._guard = guard
        self._always_asks_ranks = always_asks_ranks
        self._revision = -1  # of this rank's weights
        # It holds for all pages in the tree, because each insert of new KV renews it. None: this
        # rank cannot read its weights.
        self.last: bytes | None = None

    def renew(self) -> bool:
        """Returns whether the weights of some rank may have changed. A collective, because that
        changes the KV of all."""
        has_changed = True
        with self._guard:
            revision = weights().revision()
            has_changed = revision != self._revision
            self._revision = revision
        has_changed = bool(self._tree.greatest(has_changed))
        self.last = None
        with self._guard:
            self.last = weights().salt(ask_ranks=has_changed or self._always_asks_ranks).encode()
        return has_changed
