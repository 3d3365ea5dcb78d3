"""The connector's part in vLLM's scheduler: which blocks each request loads and saves.

All methods run on the scheduler's thread, so none of them uses the network or delays a step that
computes.
"""

from __future__ import annotations

import hashlib
import time
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import terrace
from terrace.engines.vllm_connector.layout import GroupLayout, GroupRule, group_rules
from terrace.engines.vllm_connector.lookup import Lookup, LookupThread, Store, restorable_tokens
from terrace.engines.vllm_connector.metrics import Statistics
from terrace.engines.vllm_connector.options import Options
from terrace.engines.vllm_connector.prefill_timer import PrefillTimer

if TYPE_CHECKING:
    from vllm.v1.core.kv_cache_manager import KVCacheBlocks
    from vllm.v1.core.sched.output import SchedulerOutput
    from vllm.v1.kv_cache_interface import KVCacheConfig
    from vllm.v1.outputs import KVConnectorOutput
    from vllm.v1.request import Request

# An answer of the nodes is used for this long, and the found objects are kept from eviction twice
# as long. Afterwards the scheduler asks again.
_FRESH_SECONDS = 5.0
LEASE_SECONDS = 2 * _FRESH_SECONDS
_IDLE_SECONDS = 0.0005
_NULL_BLOCK = 0  # vLLM's placeholder for a block that the request does not need


@dataclass(frozen=True)
class Blocks:
    """Blocks of one KV cache group: their hashes and their places in the engine's cache."""

    group: int
    hashes: list[bytes]
    ids: list[int]


@dataclass
class Work:
    """What the workers do in one step."""

    loads: dict[str, list[Blocks]] = field(default_factory=dict)  # by request
    saves: list[Blocks] = field(default_factory=list)


@dataclass
class Known:
    """A request that vLLM has not finished."""

    request: Request
    lookup: Lookup | None = None
    gave_up: bool = False  # a load failed: vLLM computes, else it would ask for ever
    loading: list[Blocks] = field(default_factory=list)
    local_tokens: int = 0  # found in vLLM's own prefix cache
    stored_tokens: int = 0  # that the nodes have or were sent


class SchedulerSide:
    def __init__(self, options: Options, config: KVCacheConfig, hash_tokens: int) -> None:
        self._rules = group_rules(config)
        self._hash_tokens = hash_tokens
        self._client = options.connect()
        self._lookups = LookupThread(
            self._client,
            options.common.find_deadline,
            options.common.load_deadline,
            LEASE_SECONDS,
        )
        self._timer = PrefillTimer()
        self._options = options
        self._known: dict[str, Known] = {}
        self._work = Work()
        self._running: set[str] = set()  # requests that run while their layers arrive
        self._unanswered = False  # in this step, a request was left out for its lookup
        self.statistics = Statistics()

    def open(
        self, layouts: dict[tuple[int, int], list[GroupLayout]], model: dict[str, Any]
    ) -> None:
        """`layouts` says what the workers store, by pipeline and tensor-parallel rank."""
        rules = {rule.group: rule for rule in self._rules}
        ranks: dict[tuple[int, GroupLayout], list[int]] = {}
        for (pipeline, tensor), groups in sorted(layouts.items()):
            for layout in groups:
                ranks.setdefault((pipeline, layout), []).append(tensor)
        self._lookups.start(
            [
                Store(rules[layout.group], tuple(tensors), open_namespace(
                    self._client, self._options, layout, model, pipeline))
                for (pipeline, layout), tensors in ranks.items()
            ]
        )  # fmt: skip

    def close(self) -> None:
        self._lookups.close()
        self._client.close()

    def add(self, request: Request) -> None:
        """Asks the nodes as early as possible, so that the answer is there when vLLM wants it."""
        known = self._known[request.request_id] = Known(request)
        self._ask(known)

    def _ask(self, known: Known) -> Lookup:
        self._release(known)
        known.lookup = self._lookups.ask(
            list(known.request.block_hashes), self._hash_tokens, known.request.num_prompt_tokens
        )
        self.statistics.add("lookups")
        return known.lookup

    def _release(self, known: Known) -> None:
        if known.lookup is not None:
            self._lookups.drop(known.lookup)
            known.lookup = None

    def loadable(self, request: Request, computed: int) -> int | None:
        """The tokens after the first `computed` ones that the workers can load. None: not known
        yet."""
        known = self._known[request.request_id]
        known.local_tokens = known.stored_tokens = computed
        if known.gave_up:
            return 0
        lookup = known.lookup
        if lookup is None or (lookup.done and time.monotonic() - lookup.asked > _FRESH_SECONDS):
            lookup = self._ask(known)
        if not lookup.done:
            self._unanswered = True
            return None
        if lookup.failed:
            self.statistics.add("lookups_failed")
            lookup.failed = False  # it is counted
        if not lookup.codes:
            return 0
        rules = [store.rule for store in self._lookups.stores]
        # vLLM computes at least one token.
        tokens = restorable_tokens(lookup.codes, rules, request.num_tokens - 1)
        known.stored_tokens = tokens  # vLLM's own cache may have blocks that the nodes lost
        if lookup.worth_tokens is not None and lookup.worth_tokens < tokens:
            worth = restorable_tokens(lookup.codes, rules, max(lookup.worth_tokens, computed))
            self.statistics.add("tokens_not_worth_loading", tokens - max(worth, computed))
            tokens = worth
        return max(0, tokens - computed)

    def allocated(self, request: Request, blocks: KVCacheBlocks, tokens: int) -> None:
        """vLLM has given the request blocks for `tokens` tokens that the workers load."""
        if not tokens:
            return
        known = self._known[request.request_id]
        ids = blocks.get_block_ids()
        begin = known.local_tokens
        known.loading = [
            found
            for rule in self._rules
            if (found := self._blocks(request, rule, ids[rule.group], begin, begin + tokens)).ids
        ]
        self._work.loads[request.request_id] = known.loading
        if self._options.layerwise:
            self._running.add(request.request_id)

    def _blocks(
        self, request: Request, rule: GroupRule, ids: list[int], begin: int, end: int
    ) -> Blocks:
        """The full blocks between two positions of a request, without those that vLLM skips."""
        step = rule.block_tokens // self._hash_tokens
        last = min(end // rule.block_tokens, len(request.block_hashes) // step, len(ids))
        wanted = [i for i in range(begin // rule.block_tokens, last) if ids[i] != _NULL_BLOCK]
        hashes = [bytes(request.block_hashes[(i + 1) * step - 1]) for i in wanted]
        return Blocks(rule.group, hashes, [ids[i] for i in wanted])

    def work(self, output: SchedulerOutput) -> Work:
        """The work of the step that vLLM has just planned."""
        if self._unanswered and not output.num_scheduled_tokens:
            # vLLM may repeat empty steps without a pause. Each frees the GIL too briefly for the
            # lookup thread to take it, which would then need seconds for an answer.
            time.sleep(_IDLE_SECONDS)
        self._unanswered = False
        work, self._work = self._work, Work()
        computed = {new.req_id: new.num_computed_tokens for new in output.scheduled_new_reqs}
        cached = output.scheduled_cached_reqs
        computed |= zip(cached.req_ids, cached.num_computed_tokens, strict=True)
        state = output.kv_connector_block_state
        now = time.monotonic()
        for request_id, scheduled in output.num_scheduled_tokens.items():
            known = self._known.get(request_id)
            if known is None:
                continue
            # The KV of the prompt is final after this step. That of generated tokens is so one step
            # later, because vLLM may reject a speculated token.
            before = computed[request_id]
            self._time(known.request, before, scheduled, now)
            final = max(before, min(before + scheduled, known.request.num_prompt_tokens))
            begin = known.stored_tokens
            if final // self._hash_tokens <= begin // self._hash_tokens:
                continue
            ids = state.get_block_ids(request_id)
            for rule in self._rules:
                blocks = self._blocks(known.request, rule, ids[rule.group], begin, final)
                if blocks.ids:
                    work.saves.append(blocks)
            known.stored_tokens = final // self._hash_tokens * self._hash_tokens
        return work

    def _time(self, request: Request, computed: int, scheduled: int, now: float) -> None:
        if request.num_output_tokens == 0:
            prompt = request.num_prompt_tokens
            self._timer.schedule(request.request_id, computed, scheduled, prompt, now)
        else:
            self._report(request, now)

    def _report(self, request: Request, now: float) -> None:
        """After the first token of a request."""
        if (measured := self._timer.answered(request.request_id, now)) is not None:
            self._client.report_compute(*measured)

    def add_rates(self, rates: bytes) -> None:
        """What a worker has measured."""
        self._client.add_rates(rates)

    def update(self, output: KVConnectorOutput) -> None:
        """Takes what the workers report of the last step."""
        failed = set(getattr(output, "failed_recving", None) or ())
        invalid = output.invalid_block_ids or set()
        running, self._running = self._running, set()
        for request_id in running.union(output.finished_recving or ()):
            known = self._known.get(request_id)
            if known is None:
                continue
            if invalid and any(not invalid.isdisjoint(blocks.ids) for blocks in known.loading):
                failed.add(request_id)
            if request_id in failed:
                known.gave_up = True
                known.stored_tokens = known.local_tokens
            known.loading = []
            self._release(known)

    def remove(self, request: Request) -> None:
        if request.num_output_tokens > 0:
            self._report(request, time.monotonic())
        self._timer.drop(request.request_id)
        known = self._known.pop(request.request_id, None)
        if known is not None:
            self._release(known)


def open_namespace(
    client: terrace.Client,
    options: Options,
    layout: GroupLayout,
    model: dict[str, Any],
    pipeline_rank: int,
) -> terrace.Namespace:
    """The namespace of a group's blocks. Its name has a digest of the model and the layout: engines
    that differ use different namespaces, and none is refused."""
    fingerprint = layout.fingerprint(model)
    name = f"vllm-{model['model_id'][:64]}-{digest(fingerprint, pipeline_rank, options)}"
    return client.namespace(name, fingerprint)


def digest(fingerprint: terrace.Fingerprint, pipeline_rank: int, options: Options) -> str:
    text = f"{fingerprint} {pipeline_rank} {options.common.namespace}"
    return hashlib.sha256(text.encode()).hexdigest()[:16]
