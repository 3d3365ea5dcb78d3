"""The ceiling: a cache for all replicas that keeps every prompt, and loads it in no time."""

from __future__ import annotations

import itertools
from typing import Any

from vllm.distributed.kv_transfer.kv_connector.v1 import base

TRANSFER = {"kv_connector": "UnlimitedConnector", "kv_connector_module_path": __name__}
_stored: set[bytes] = set()


class _Metadata(base.KVConnectorMetadata):  # type: ignore[misc]
    pass


class UnlimitedConnector(base.KVConnectorBase_V1, base.SupportsHMA):  # type: ignore[misc]
    def __init__(self, vllm_config: Any, role: Any, kv_cache_config: Any) -> None:
        super().__init__(vllm_config, role, kv_cache_config)
        self._block = vllm_config.cache_config.block_size
        self._running: dict[str, Any] = {}  # until their prompts are computed

    def get_num_new_matched_tokens(self, request: Any, local: int) -> tuple[int, bool]:
        hashes = request.block_hashes[: (request.num_tokens - 1) // self._block]
        found = sum(1 for _ in itertools.takewhile(_stored.__contains__, hashes))
        return max(0, found * self._block - local), False

    def update_state_after_alloc(self, request: Any, *_: Any) -> None:
        self._running[request.request_id] = request

    def build_connector_meta(self, _: Any) -> _Metadata:
        for request in list(self._running.values()):
            _stored.update(request.block_hashes[: request.num_computed_tokens // self._block])
            if request.num_computed_tokens >= request.num_prompt_tokens:
                del self._running[request.request_id]
        return _Metadata()

    def request_finished_all_groups(self, *_: Any) -> tuple[bool, None]:
        return False, None

    def _nothing(self, *_: Any, **_named: Any) -> None:
        pass

    start_load_kv = wait_for_layer_load = save_kv_layer = wait_for_save = _nothing
