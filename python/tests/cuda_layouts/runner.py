"""In place of vLLM's model runner: a step writes patterns, and a hit is compared with them."""

import itertools
from dataclasses import dataclass

import numpy as np
import torch
from vllm.v1.outputs import LogprobsLists, ModelRunnerOutput
from vllm.v1.worker.utils import copy_kv_cache_blocks_inplace

from cuda_layouts.patterns import Nvfp4Pages, StatePages, TokenPages, prefix_digests

ANSWER = 7  # every token of every answer


@dataclass
class _Request:
    prompt_tokens: int
    digests: np.ndarray  # of the prompt and its answer
    tables: list
    computed: int


class PatternRunner:
    """It calls the connector in the order of vLLM's runner. It rejects all drafted tokens."""

    def __init__(self, config, caches, tensors, drafts, rank):
        """`drafts`: the names of the draft model's layers."""
        self._config, self._caches, self._drafts, self._rank = config, caches, drafts, rank
        self.tensors, self.connector = tensors, None
        self._layers = {
            name: (number, self._pages_of(name, caches.kv_cache_groups[number]))
            for number in caches.prefix_cacheable_group_ids
            for name in caches.kv_cache_groups[number].layer_names
        }
        assert drafts & tensors.keys() <= self._layers.keys()
        self._requests = {}
        self.compared = []  # for each layer of each hit: its name, its pages, the wrong ones

    def _pages_of(self, name, group):
        model, parallel = self._config.model_config, self._config.parallel_config
        if hasattr(group.kv_cache_specs[name], "shapes"):
            states = self._config.compilation_config.static_forward_context[name].kv_cache
            return StatePages(name, states, group.block_size, self._rank)
        ranks = parallel.tensor_parallel_size
        owners = 1 if model.use_mla else min(ranks, model.get_total_num_kv_heads())
        slices = parallel.decode_context_parallel_size if group.dcp_sharded else 1
        turns = np.arange(model.max_model_len) // parallel.cp_kv_cache_interleave_size
        (positions,) = np.where(turns % slices == self._rank % slices)
        kind = Nvfp4Pages if self._config.cache_config.cache_dtype == "nvfp4" else TokenPages
        return kind(
            name, self.tensors[name], self._caches.num_blocks, group.block_size,
            owner=self._rank * owners // ranks, positions=positions,
        )  # fmt: skip

    def run(self, step):
        self.connector.handle_preemptions(step)
        self._follow(step)
        if not step.total_num_scheduled_tokens:
            return self.connector.no_forward(step)
        self.connector.pre_forward(step)
        for new in step.scheduled_new_reqs:
            self._compare(self._requests[new.req_id])
        ends = {
            name: self._requests[name].computed
            + tokens
            - len(step.scheduled_spec_decode_tokens.get(name, ()))
            for name, tokens in step.num_scheduled_tokens.items()
        }
        self._write(step, ends, self._layers.keys() - self._drafts)
        self.connector.finish_forward()
        output = self._output(ends)
        output.kv_connector_output = self.connector.post_forward(
            step.finished_req_ids, defer_finalize=bool(self._drafts)
        )
        if self._drafts:
            self._write(step, ends, self._layers.keys() & self._drafts)
            self.connector.finalize_step()
        if take_results := self.connector.transfer_results_taker():
            take_results(output)
        for name, end in ends.items():
            self._requests[name].computed = end
        return output

    def _follow(self, step):
        for new in step.scheduled_new_reqs:
            prompt, tables = new.prompt_token_ids, list(map(list, new.block_ids))
            digests = prefix_digests(prompt + [ANSWER] * (new.sampling_params.max_tokens + 1))
            self._requests[new.req_id] = _Request(
                len(prompt), digests, tables, new.num_computed_tokens
            )
        cached, blocks = step.scheduled_cached_reqs, self._caches.num_blocks
        for name, added in zip(cached.req_ids, cached.new_block_ids, strict=True):
            for table, more in zip(self._requests[name].tables, added or (), strict=False):
                table.extend(more)
        for tensor in self.tensors.values() if step.new_block_ids_to_zero else ():
            tensor.view(torch.uint8).unflatten(0, (blocks, -1))[step.new_block_ids_to_zero] = 0
        copy_kv_cache_blocks_inplace(self.tensors.values(), blocks, step.kv_cache_block_copies)

    def _digests(self, request, layer):
        """The KV of a draft model also depends on the next token, except with DFlash and DSpark."""
        if layer not in self._drafts:
            return request.digests
        is_shifted = self._config.speculative_config.method not in ("dflash", "dspark")
        return request.digests[1:] if is_shifted else request.digests

    def _compare(self, request):
        for layer, (group, pages) in self._layers.items() if request.computed else ():
            digests = self._digests(request, layer)
            needed, wrong = pages.compare(request.tables[group], digests, request.computed)
            self.compared.append((layer, len(needed), len(wrong)))

    def _write(self, step, ends, layers):
        for (name, end), layer in itertools.product(ends.items(), layers):
            request, (group, pages) = self._requests[name], self._layers[layer]
            digests = self._digests(request, layer)
            pages.write(request.tables[group], digests, request.computed, end)
            # Some kernels also write the state of a token in the middle of the step.
            if asked := (step.mamba_prefill_checkpoints or {}).get(group, {}).get(name):
                offset, block = asked
                pages.write_block(block, digests[request.computed + offset])

    def _output(self, ends):
        sampled = [[ANSWER] * (end >= self._requests[n].prompt_tokens) for n, end in ends.items()]
        tokens = np.full((len(ends), 1), ANSWER)
        certain = LogprobsLists(tokens, np.zeros(tokens.shape), np.ones(len(ends), int))
        return ModelRunnerOutput(req_ids=list(ends), sampled_token_ids=sampled, logprobs=certain)
