"""A connector for vLLM that loads during a request's first step, and fails."""

from dataclasses import dataclass

from vllm.distributed.kv_transfer.kv_connector.v1 import base

LOADED_TOKENS = 128


@dataclass
class Metadata(base.KVConnectorMetadata):
    bad_blocks: set


class FailingConnector(base.KVConnectorBase_V1, base.SupportsHMA):
    """It offers one load to each request with "fails" in its kv_transfer_params."""

    _bad_blocks = frozenset()

    def get_num_new_matched_tokens(self, request, _computed):
        fails = (request.kv_transfer_params or {}).get("fails")
        return LOADED_TOKENS if fails else 0, False

    def update_state_after_alloc(self, request, blocks, tokens):
        if tokens:
            del request.kv_transfer_params["fails"]
            self._bad_blocks = blocks.get_block_ids()[0][:1]

    def build_connector_meta(self, _step):
        return Metadata(self.get_block_ids_with_load_errors())

    def start_load_kv(self, *_, **__):
        self._bad_blocks = self._get_connector_metadata().bad_blocks

    def get_block_ids_with_load_errors(self):
        blocks = set(self._bad_blocks)
        self._bad_blocks = frozenset()
        return blocks

    def request_finished_all_groups(self, *_):
        return False, None

    def _nothing(self, *_, **__):
        pass

    wait_for_layer_load = save_kv_layer = wait_for_save = _nothing
