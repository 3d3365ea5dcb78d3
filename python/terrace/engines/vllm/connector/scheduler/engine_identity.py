"""What the scheduler knows of its workers' identity: whether their weights have changed, and
whether a prefill engine has the same."""

from __future__ import annotations

import logging
from collections.abc import Sequence

import terrace
from terrace.engines.core.identity.records import Identity, IdentityRecords
from terrace.engines.core.identity.settings import digest_of
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.metadata import ConnectorMetadata, WorkerMetadata

log = logging.getLogger(f"vllm.{__name__}")


class EngineIdentity:
    """The scheduler asks the workers for their weights before the first request, and again after
    anything that may have changed them. It asks only when a request needs the answer, because an
    engine that sleeps has no weights to look at."""

    def __init__(self) -> None:
        self.current = False  # `weights_digest` describes the weights that the workers have
        self.weights_digest = ""  # empty: the weights of the start
        # On some worker. The keys cover the weights of all workers, so none of them may save then.
        self.has_mixed_kv = False
        self._asked_step = 0  # 0: no question is under way
        self._cache_empty = True
        self._digest, self._warnings = "", Warnings(log)
        self._records: IdentityRecords | None = None

    def publish(self, client: terrace.Client, identity: Identity, role: str) -> None:
        self._digest, self._records = identity.digest, IdentityRecords(client, identity, log, role)

    def close(self) -> None:
        """After the client's close()."""
        if self._records is not None:
            self._records.close()

    @property
    def name(self) -> str:
        """For a decode engine."""
        return f"{self._digest}.{self.weights_digest[:16]}"

    def differs_from_prefill(self, name: str) -> bool:
        """`name`: that of the prefill engine; empty if the router passes nothing on. Has the
        fields logged that differ."""
        if self._records is None or name == self.name:
            return False
        if (digest := name.partition(".")[0]) == self._digest:
            self._warnings.log(
                "this engine and its prefill engine have other updates of the weights"
            )
        self._records.look_again(digest)
        return bool(name) or self._records.prefill_differs

    def invalidate(self, *, cache_empty: bool = False) -> None:
        self.current, self._asked_step = False, 0
        self._cache_empty |= cache_empty

    def plan(self, metadata: ConnectorMetadata, *, needed: bool) -> None:
        """Adds the question to a step, if it is due."""
        if not self.current and not self._asked_step and (needed or metadata.computes):
            self._asked_step = metadata.step
            metadata.identify, metadata.cache_empty = True, self._cache_empty
        if metadata.computes or metadata.loads or metadata.documents:
            self._cache_empty = False

    def take(self, messages: Sequence[WorkerMetadata]) -> bool:
        """Takes the messages of all workers on one step, in the order of the workers. Returns
        whether they show a change of the weights."""
        if messages[0].step == self._asked_step:
            digests = [message.weights_digest for message in messages]
            former = self.weights_digest
            self.weights_digest = digest_of(digests) if any(digests) else ""
            self.has_mixed_kv = any(message.has_mixed_kv for message in messages)
            self.current, self._asked_step = True, 0
            return self.weights_digest != former
        has_changed = self.current and any(message.weights_changed for message in messages)
        if has_changed:
            self.invalidate()
        return has_changed
