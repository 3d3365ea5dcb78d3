"""Reads which documents a vLLM has stored."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from terrace._library import KEY_BYTES
from terrace.client import Client
from terrace.documents import DocumentId, Documents
from terrace.identity import Fingerprint, Layer


@dataclass(frozen=True)
class StoredDocuments:
    namespace: Documents
    shards: tuple[int, ...]  # the tensor-parallel ranks that store KV
    ids: tuple[DocumentId, ...]  # in the order of the request

    @staticmethod
    def of(client: Client, kv_transfer_params: Mapping[str, Any] | None) -> StoredDocuments:
        """From the response to a request with the field `ingest`. Opens the namespace, for which
        `client` must have the engine's tenant. ValueError: the engine has stored nothing."""
        params = kv_transfer_params or {}
        if "stored_documents" not in params:
            why = params.get("reuse", {}).get("error")
            cure = 'the request needs the field ingest, such as "memory"'
            raise ValueError(f"the response names no stored documents: {why or cure}")
        try:
            stored = params["stored_documents"]
            layers = [Layer(**layer) for layer in stored["fingerprint"]["layers"]]
            model = Fingerprint(**{**stored["fingerprint"], "layers": layers})
            ids = tuple(
                DocumentId(bytes.fromhex(each["digest"]), int(each["tokens"]), "exact")
                for each in stored["documents"]
            )
            if any(len(id_.digest) != KEY_BYTES for id_ in ids):
                raise ValueError(f"a digest has not {KEY_BYTES} bytes")
            name, shards = stored["namespace"], tuple(stored["shards"])
        except (LookupError, TypeError, ValueError) as error:
            raise ValueError(
                f"stored_documents is not as the connector writes it: {error!r}"
            ) from error
        return StoredDocuments(client.documents(name, model), shards, ids)
