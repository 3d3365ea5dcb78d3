"""Terrace: a KV-cache store for inference engines.

A first round trip:

    client = terrace.Client("10.0.0.1:7410,10.0.0.2:7410")
    ns = client.namespace("files", terrace.Fingerprint(model_id="any"))
    keys = ns.raw_keys([b"one"])
    ns.put(keys, [b"some bytes"], names=[b"one"]).wait().check()
    into = bytearray(10)
    ns.fetch(keys, [into]).wait().check()
"""

import importlib
from typing import TYPE_CHECKING, Any

from terrace.blocks import Blocks
from terrace.buffers import Buffer
from terrace.client import Client, Node, version
from terrace.documents import DocumentId, Documents
from terrace.errors import Error, Status
from terrace.events import Event, EventBatch, EventCursor, EventReader
from terrace.hot_cold import CodedPlane, Scores, cold_keys
from terrace.identity import Fingerprint, Layer
from terrace.index import Index, IndexEntry, Neighbor, NoteCursor
from terrace.named import NamedBlocks, NamedPart, Names, Shard, Shards
from terrace.namespace import Estimate, Namespace, Plane, Pool
from terrace.operation import Entry, KeyInfo, Operation, Place, Result
from terrace.planned_load import PlannedLoad
from terrace.prompt import Part
from terrace.ranked import Profile, RankedStore, RankedTable, TableShape, page_bounds
from terrace.retention import Retention

if TYPE_CHECKING:
    from terrace.semantic import SemanticCache

__version__ = version()
__all__ = [
    "Blocks",
    "Buffer",
    "Client",
    "CodedPlane",
    "DocumentId",
    "Documents",
    "Entry",
    "Error",
    "Estimate",
    "Event",
    "EventBatch",
    "EventCursor",
    "EventReader",
    "Fingerprint",
    "Index",
    "IndexEntry",
    "KeyInfo",
    "Layer",
    "NamedBlocks",
    "NamedPart",
    "Names",
    "Namespace",
    "Neighbor",
    "Node",
    "NoteCursor",
    "Operation",
    "Part",
    "Place",
    "Plane",
    "PlannedLoad",
    "Pool",
    "Profile",
    "RankedStore",
    "RankedTable",
    "Result",
    "Retention",
    "Scores",
    "SemanticCache",
    "Shard",
    "Shards",
    "Status",
    "TableShape",
    "cold_keys",
    "page_bounds",
    "version",
]


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


if not TYPE_CHECKING:  # a type checker would then accept every misspelled name

    def __getattr__(name: str) -> Any:
        """Imports the semantic cache at its first use, because no engine's process needs it."""
        if name not in ("SemanticCache", "semantic"):
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        semantic = importlib.import_module("terrace.semantic")
        return semantic if name == "semantic" else semantic.SemanticCache
