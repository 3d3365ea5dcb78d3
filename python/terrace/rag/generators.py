"""Lets other vLLM servers ingest single documents, in the background."""

from __future__ import annotations

import queue
import threading
import weakref
from collections import deque
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from terrace.documents import DocumentId
from terrace.rag.server import Server, ServerError
from terrace.retention import Retention

_JOBS = 4  # requests at once on each server


@dataclass(eq=False)
class Generation:
    """The ingest of one document. A thread writes the result, and sets `done` last."""

    namespace: str
    name: DocumentId
    request: dict[str, Any]
    computed: bool = False  # else the nodes had the document already
    error: str = ""
    done: bool = False


_Line = queue.SimpleQueue[weakref.ref[Generation] | None]  # None ends a thread


def ingest_request(
    prefix: Sequence[int],
    document: Sequence[int],
    cache_salt: str | None,
    retention: Retention | None = None,
) -> dict[str, Any]:
    """For Server.complete(): it stores the document as computed behind the prefix."""
    ranges = [[len(prefix), len(prefix) + len(document)]]
    params = {"documents": ranges, "shared_prefix": len(prefix), "ingest": "memory"}
    if retention is not None:
        fields = asdict(retention)
        del fields["cache_salt"]  # vLLM has a field for it
        params["terrace"] = fields
    return {
        "prompt": [*prefix, *document, document[-1]],  # some token must follow a document
        "extra_body": {"kv_transfer_params": params, "cache_salt": cache_salt},
    }


class Generators:
    """A document's name chooses its server, and a server computes a document once however many
    ingests ask for it. So all processes with the same servers together compute it once.

    One thread calls the methods. None of them blocks."""

    def __init__(self, urls: Sequence[str]) -> None:
        self.ended: deque[Generation] = deque()  # for the caller to take
        self._wanted: weakref.WeakValueDictionary[bytes, Generation] = weakref.WeakValueDictionary()
        self._lines: list[_Line] = []
        for url in sorted(set(urls)):
            self._lines.append(line := _Line())
            for _ in range(_JOBS):
                threading.Thread(
                    target=self._work, args=(url, line), name="terrace-generator", daemon=True
                ).start()

    def start(self, generation: Generation) -> Generation:
        """Returns it, or a running one of the same document. A generation that no caller holds any
        more is not sent."""
        digest = generation.name.digest
        if (running := self._wanted.get(digest)) is not None and not running.done:
            return running
        self._wanted[digest] = generation
        line = self._lines[int.from_bytes(digest[:8], "little") % len(self._lines)]
        line.put(weakref.ref(generation))
        return generation

    def close(self) -> None:
        for line in self._lines * _JOBS:
            line.put(None)

    def _work(self, url: str, line: _Line) -> None:
        while (wanted := line.get()) is not None:
            if (generation := wanted()) is not None:
                try:
                    generation.computed = _ingest(Server(url), generation)
                except Exception as error:  # the thread must go on
                    generation.error = str(error) or repr(error)
                self.ended.append(generation)
                generation.done = True


def _ingest(server: Server, generation: Generation) -> bool:
    """Returns whether the server has computed the document. Raises both errors of Server."""
    said = server.complete(generation.request, max_tokens=1).get("kv_transfer_params") or {}
    if (stored := said.get("stored_documents")) is None:
        why = said.get("reuse", {}).get("error") or "it runs without TerraceConnector"
        raise ServerError(f"{server.url} has not stored it: {why}")
    name = stored["namespace"], stored["documents"][0]["digest"]
    if name != (generation.namespace, generation.name.digest.hex()):
        raise ServerError(f"{server.url} shares no KV with this engine; give both one identity")
    return bool(said["reuse"]["tokens_computed"])
