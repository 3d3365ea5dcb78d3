"""A vLLM of the matrix. It is driven step by step, so that faults can come between steps."""

import itertools
import math
import time
from dataclasses import dataclass

import torch
from support.waiting import step_until
from vllm import PoolingParams, SamplingParams
from vllm.platforms import current_platform
from vllm_engine import Engine
from vllm_models import eagle_of

from matrix.faults import wrap
from matrix.plan import ANSWER_TOKENS, DRAFTS, PREFIX_TOKENS, SUFFIX_TOKENS

HANG_SECONDS = 120
BURST_BLOCKS = 70  # a dense prompt of a burst takes 11
TOKENS_MAX = 512


@dataclass
class Said:
    """An answer: tokens and their log-probabilities, or an embedding."""

    tokens: list
    numbers: list
    cached: int
    reuse: dict | None = None

    def differs(self, right, slack, *, may_fork=False):
        """may_fork: rounding may choose another token that is about as likely."""
        if self.tokens != right.tokens and not may_fork:
            return f"tokens {self.tokens}, not {right.tokens}"
        apart = [abs(a - b) for a, b in zip(self.numbers, right.numbers, strict=True)]
        if self.tokens != right.tokens:
            del apart[
                [a == b for a, b in zip(self.tokens, right.tokens, strict=True)].index(False) + 1 :
            ]
        return "" if all(each <= slack for each in apart) else f"numbers differ by {max(apart)}"


def dtype_and_slack(model, form):
    """Another schedule adds in another order. The MLA kernels of GPUs have no float32."""
    if form != "plain":
        return "bfloat16", 0.3
    return ("bfloat16", 0.1) if model == "mla" and current_platform.is_cuda() else ("float32", 2e-3)


def fill_with_noise(worker):
    """Only the blocks: the memory behind them may not be committed."""
    for layer in worker.vllm_config.compilation_config.static_forward_context.values():
        caches = getattr(layer, "kv_cache", ())
        for cache in [caches] if torch.is_tensor(caches) else caches:
            if cache.element_size() == 1:
                cache.view(torch.uint8)[1:].fill_(0x44)
            else:
                cache[1:].fill_(3.0)


def draft_from(worker, answers):
    """For collective_rpc(). A random model accepts no draft. So the drafts become the right tokens,
    and every third one ends in a wrong token. `answers`: the right tokens by prompt."""
    states, speculator = worker.model_runner.req_states, worker.model_runner.speculator
    propose, calls, prompt = speculator.propose, itertools.count(), PREFIX_TOKENS + SUFFIX_TOKENS

    def propose_right(batch, *arguments, **named):
        drafts = propose(batch, *arguments, **named).clone()
        for draft, row in zip(drafts, batch.idx_mapping.tolist(), strict=False):
            tokens = states.all_token_ids.gpu[row, : states.total_len.gpu[row]].tolist()
            right = answers.get(tuple(tokens[:prompt]), [])[len(tokens) - prompt :][: len(draft)]
            if len(tokens) > prompt and len(right) == len(draft):
                draft.copy_(torch.tensor(right))
                draft[-1] ^= next(calls) % 3 == 0
        return drafts

    speculator.propose = propose_right


def arguments_of(folder, model, scheduling, form):
    arguments = {"dtype": dtype_and_slack(model, form)[0], "max_model_len": TOKENS_MAX}
    if current_platform.is_cuda():
        arguments["kv_cache_memory_bytes"] = 8 << 20
    else:
        arguments["gpu_memory_utilization"] = 0.15  # about as much, in the extensible cache
    if form == "fp8":
        arguments["kv_cache_dtype"] = "fp8"
    if model == "pooling":
        arguments |= {"runner": "pooling", "convert": "embed", "skip_tokenizer_init": False}
    if scheduling in ("sync", "async"):
        arguments |= {"max_num_batched_tokens": 64, "async_scheduling": scheduling == "async"}
    if scheduling == "burst":
        arguments |= {"num_gpu_blocks_override": BURST_BLOCKS, "max_num_seqs": 16}
    if scheduling == "ngram":
        arguments["speculative_config"] = {
            "method": "ngram", "num_speculative_tokens": 3, "prompt_lookup_max": 3,
        }  # fmt: skip
    if scheduling == "eagle":
        arguments["speculative_config"] = eagle_of(f"{folder}-eagle")
    if scheduling == "context":
        arguments["decode_context_parallel_size"] = 2
    if scheduling in ("two-ranks", "resized", "context"):
        arguments["tensor_parallel_size"] = 2
    if scheduling == "two-stages":
        arguments["pipeline_parallel_size"] = 2
    return arguments


class MatrixEngine(Engine):
    def __init__(self, folder, model, scheduling, form, options=None, **more):
        super().__init__(folder, options, **arguments_of(folder, model, scheduling, form) | more)
        config = self.llm.llm_engine.vllm_config
        assert getattr(config, "use_v2_model_runner", True)  # the only one since 0.34
        # vLLM's default for pooling and for a pipeline depends on its release.
        if model not in ("pooling", "family") and scheduling not in ("two-stages", *DRAFTS):
            assert config.scheduler_config.async_scheduling == (scheduling != "sync")
        self.params = None  # the kv_transfer_params of all requests
        self.request = {}  # further arguments of add_request()
        self.before_request = lambda: None
        self.pools = model == "pooling"
        self.preempts = scheduling == "preemption"
        self.core = self.llm.llm_engine.engine_core.engine_core
        self.scheduler = self.core.scheduler
        self.pool = self.scheduler.kv_cache_manager.block_pool
        self.usage_max = 0.0  # of the KV cache
        self.first_tokens = []  # of the last ask(): the indices of its prompts, as they got one
        self._numbers = itertools.count()
        self._taken = []
        wrap(self.scheduler, "schedule", self._note_usage)

    def _note_usage(self, *_):
        """Before the step, because a pooling request ends in it."""
        self.usage_max = max(self.usage_max, self.scheduler.kv_cache_manager.usage)

    def step_until(self, condition, what):
        step_until(condition, self.llm.llm_engine.step, what, HANG_SECONDS)

    def forget(self):
        """Empties vLLM's own cache. Afterwards a block that is not loaded holds noise."""
        self.step_until(
            lambda: not (self.scheduler.has_requests() or self.core.batch_queue),
            "the connector holds no block",
        )
        assert self.llm.reset_prefix_cache()
        self.llm.collective_rpc(fill_with_noise)

    def ask(self, prompts, tokens=ANSWER_TOKENS):
        engine = self.llm.llm_engine
        names = [f"request-{next(self._numbers)}" for _ in prompts]
        for name, prompt in zip(names, prompts, strict=True):
            how = SamplingParams(
                temperature=0, max_tokens=tokens, ignore_eos=True, detokenize=False, logprobs=0
            )
            how.extra_args = self.params and {"kv_transfer_params": self.params}
            self.before_request()
            how = PoolingParams(task="embed") if self.pools else how
            given = prompt if isinstance(prompt, dict) else {"prompt_token_ids": prompt}
            engine.add_request(name, given, how, **self.request)
        outputs, end = {}, time.monotonic() + HANG_SECONDS
        while engine.has_unfinished_requests():
            assert time.monotonic() < end, "a request hangs"
            new = {output.request_id: output for output in engine.step()}
            outputs |= {name: new[name] for name in names if name in new}
            if not self.scheduler.running:
                time.sleep(0.003)  # vLLM would spin while it waits for the connector
            if self.preempts:
                self._squeeze()
        self.first_tokens = list(map(names.index, outputs))
        return [self._said(outputs[name], tokens) for name in names]

    def _squeeze(self):
        """While several requests decode, takes every free block until vLLM preempts one."""
        pool, requests = self.pool, self.scheduler.requests.values()
        if len(requests) > 1 and all(
            r.num_output_tokens and not r.num_preemptions for r in requests
        ):
            self._taken += pool.get_new_blocks(pool.get_num_free_blocks())
        else:
            pool.free_blocks(self._taken)
            self._taken = []

    def _said(self, output, tokens):
        if self.pools:
            said = Said([], output.outputs.data.tolist(), output.num_cached_tokens)
        else:
            (one,) = output.outputs
            assert (one.finish_reason, len(one.token_ids)) == ("length", tokens), one
            numbers = [step[t].logprob for step, t in zip(one.logprobs, one.token_ids, strict=True)]
            said = Said(list(one.token_ids), numbers, output.num_cached_tokens)
            said.reuse = (output.kv_transfer_params or {}).get("reuse")
        assert all(map(math.isfinite, said.numbers)), said
        return said

    def metric(self, name):
        return sum(each.value for each in self.llm.get_metrics() if each.name == f"vllm:{name}")
