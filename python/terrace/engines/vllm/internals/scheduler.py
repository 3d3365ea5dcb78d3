"""vLLM's scheduler, its requests and its steps. All calls run on its thread, but any thread may
read a Request."""

from __future__ import annotations

import copy
import hashlib
import math
import os
import sys
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Any

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.features import CACHE, Features, Refusal
from terrace.engines.core.search.rules import GroupRule, ResumeRule
from terrace.engines.vllm.internals import interface, needs
from terrace.engines.vllm.internals.blocks import BlockPool
from terrace.engines.vllm.internals.groups import block_tokens_of, rule_of
from terrace.engines.vllm.internals.identity import lookahead_tokens
from terrace.engines.vllm.internals.queue import WaitingQueue
from terrace.engines.vllm.internals.running import RunningPrefills


def _theirs(name: str) -> Any:
    return property(attrgetter(f"theirs.{name}"))


class Request:
    """A request that vLLM has not finished. Its tokens and hashes grow."""

    def __init__(self, theirs: Any) -> None:
        self.theirs = theirs

    request_id: str = _theirs("request_id")
    block_hashes: list[bytes] = _theirs("block_hashes")  # vLLM's own list, not a copy
    all_token_ids: Sequence[int] = _theirs("all_token_ids")
    prompt_token_ids: list[int] = _theirs("prompt_token_ids")  # None with embeddings
    num_tokens: int = _theirs("num_tokens")
    num_prompt_tokens: int = _theirs("num_prompt_tokens")
    num_output_tokens: int = _theirs("num_output_tokens")
    kv_transfer_params: object = _theirs("kv_transfer_params")
    num_computed_tokens: int = _theirs("num_computed_tokens")  # with those of steps in flight
    num_in_flight_tokens: int = _theirs("num_in_flight_tokens")

    @property
    def num_accepted_tokens(self) -> int:
        """The computed tokens, without those of steps whose output vLLM has yet to take. Before the
        request's first output they are its hit, which no step of the request has confirmed."""
        if self.theirs.status.name == "FINISHED_ERROR":  # its count includes a failed load
            return 0
        return max(0, self.num_computed_tokens - self.num_in_flight_tokens)

    @property
    def has_nan_logits(self) -> bool:
        """In its last step. vLLM counts them only under VLLM_COMPUTE_NANS_IN_LOGITS."""
        return bool(self.theirs.num_nans_in_logits)

    @property
    def is_running(self) -> bool:
        return bool(self.theirs.status.name == "RUNNING")

    @property
    def session_id(self) -> str:
        return str(getattr(self.theirs, "session_id", None) or "")

    @property
    def has_hints(self) -> bool:
        return bool(
            getattr(self.theirs, "kv_hints", None) or getattr(self.theirs, "session_id", "")
        )

    def hints(self) -> list[tuple[str, dict[str, Any]]]:
        """The type and the payload of each action in kv_hints. A type ends in its versions if these
        are unknown."""
        hints: Any = getattr(self.theirs, "kv_hints", None)
        actions = []
        for each in hints.actions if hints is not None else ():
            versions = f" {each.action_version} of protocol {hints.protocol_version}"
            known = hints.protocol_version == "0.1" and each.action_version.split(".")[0] == "1"
            actions.append((each.action_type + ("" if known else versions), each.payload))
        return actions

    @property
    def branch(self) -> int:
        """The tokens that its prompt shares with another one, if no checkpoint is there. vLLM then
        keeps one. It sets this anew before each question to the connector."""
        return int(getattr(self.theirs, "shared_prefix_boundary", 0))

    @branch.setter
    def branch(self, tokens: int) -> None:
        self.theirs.shared_prefix_boundary = tokens

    @property
    def cache_salt(self) -> str | None:
        salt: str | None = getattr(self.theirs, "cache_salt", None)
        return salt

    @cache_salt.setter
    def cache_salt(self, salt: str) -> None:
        self.theirs.cache_salt = salt

    def rename_blocks(self, tag: bytes, first: int = 0) -> None:
        """In vLLM's own cache, only requests with this tag then share its blocks from hash `first`
        on. vLLM chains later hashes to the last one, so that one is always renamed."""
        tag, hashes = hashlib.sha256(tag).digest(), self.block_hashes
        if not hashes:  # the hash of the first block covers the salt
            self.cache_salt = tag.hex() + (self.cache_salt or "")
        for i in range(max(0, min(first, len(hashes) - 1)), len(hashes)):
            hashes[i] = hashlib.sha256(tag + bytes(hashes[i])).digest()

    def translate_hashes(self, table: bytes, first: int) -> None:
        """Replaces each hash from `first` on with its bytes.translate(table), also those that come
        later. Unlike with rename_blocks(), a hash then does not depend on `first`, nor on the
        length of the prompt."""
        twin = copy.copy(self.theirs)  # shares the list of tokens, which grows
        twin.block_hashes = list(self.block_hashes)

        def new_hashes(theirs: Any) -> list[bytes]:
            twin.update_block_hashes()
            count = len(theirs.block_hashes)
            exact = twin.block_hashes[count:first]
            others = twin.block_hashes[max(count, first) :]
            return [*exact, *(each.translate(table) for each in others)]

        self.theirs._block_hasher = new_hashes
        del self.block_hashes[first:]
        self.theirs.update_block_hashes()

    @property
    def num_tokens_max(self) -> int:
        """With the longest answer that it allows."""
        return self.num_prompt_tokens + int(getattr(self.theirs, "max_tokens", 0))

    @property
    def has_adapter(self) -> bool:
        return self.theirs.lora_request is not None

    def adapter(self) -> tuple[int, str]:
        """The number and the path of its LoRA adapter."""
        lora = self.theirs.lora_request
        return lora.lora_int_id, lora.lora_path

    @property
    def has_embeddings(self) -> bool:
        return self.theirs.prompt_embeds is not None

    @property
    def has_media(self) -> bool:
        return bool(self.theirs.mm_features)

    @property
    def is_text(self) -> bool:
        return not (self.has_media or self.has_embeddings or self.unhashed_input())

    def unhashed_input(self) -> tuple[int, str] | None:
        """The first token whose KV depends on an input that vLLM's hashes omit, and which."""
        given = self.kv_transfer_params
        if isinstance(given, dict) and given.get("mrope_position_delta") and not self.has_media:
            return 0, "its mrope_position_delta stands for images that the request does not have"
        if self.theirs.prompt_embeds is None:
            return None
        are_tokens = getattr(self.theirs, "prompt_is_token_ids", None)  # None: each may be one
        for at, token in enumerate(self.prompt_token_ids or ()):
            if token == 0 and (are_tokens is None or are_tokens[at]):
                return at, "vLLM's hashes do not tell its token 0 from an embedding"
        return None

    @property
    def may_grow(self) -> bool:
        """More of its prompt may come later."""
        return bool(self.theirs.resumable)

    @property
    def skips_cache(self) -> bool:
        """vLLM takes no loaded KV for it, for example because it wants prompt_logprobs."""
        try:
            return self.theirs.prefix_cache_hit_limit is not None  # since 0.34
        except AttributeError:
            return bool(self.theirs.skip_reading_prefix_cache)

    @property
    def refuses_loads(self) -> bool:
        """As skips_cache. Newer releases also refuse after a load that has failed."""
        return self.skips_cache or bool(getattr(self.theirs, "has_failed_kv_load", False))


def id_of(request: Any) -> str:
    request_id: str = request.request_id
    return request_id


def request_in_turn() -> str:
    """The request that the calling scheduler is admitting, for hooks that do not get it. Empty:
    there is none."""
    request = find_in_callers("request", "block_hashes")
    return "" if request is None else id_of(request)


# The states of Mamba layers that vLLM offers, by request: group, block, and the tokens before it.
States = Mapping[str, Sequence[tuple[int, int, int]]]


class Step:
    """A step that vLLM has just planned."""

    def __init__(self, output: Any) -> None:
        self._output = output
        self.scheduled: dict[str, int] = output.num_scheduled_tokens  # by request
        self.preempted: set[str] = output.preempted_req_ids or set()
        blocks = output.kv_connector_block_state
        self.states: States = (blocks and blocks.boundary_state_offloads) or {}

    def prepared_blocks(self) -> set[int]:
        """The ids of the blocks that vLLM zeroes or copies to, before the model runs."""
        copies = self._output.kv_cache_block_copies or ()
        zeroed = self._output.new_block_ids_to_zero or ()
        return {*zeroed, *(each.dst_block_id for each in copies)}

    def computed(self) -> dict[str, int]:
        """The tokens of each scheduled request before this step."""
        cached = self._output.scheduled_cached_reqs
        new = {each.req_id: each.num_computed_tokens for each in self._output.scheduled_new_reqs}
        return new | dict(zip(cached.req_ids, cached.num_computed_tokens, strict=True))

    def prefill_chunks(self, draft_tokens: int) -> list[range]:
        """The positions that it computes of each request, without those that only decode."""
        decoded = 1 + draft_tokens
        if max(self.scheduled.values(), default=0) <= decoded:
            return []
        computed = self.computed()
        prefills = ((name, count) for name, count in self.scheduled.items() if count > decoded)
        return [range(computed[name], computed[name] + count) for name, count in prefills]


class Ending:
    """As Step, for a request that has run and now ends. vLLM has not freed its blocks yet."""

    def __init__(self, request: Request, engine: Scheduler) -> None:
        theirs, tables = request.theirs, engine.blocks.tables(request.request_id)
        processed = request.num_accepted_tokens
        # The last token of an answer has no KV.
        self.computed: int = min(processed, max(request.num_prompt_tokens, request.num_tokens - 1))
        self.states: list[tuple[int, int, int]] = []
        end = engine.resume.aligned(self.computed)
        for rule in (
            engine.rules if engine.adds_checkpoints and end > request.num_prompt_tokens else ()
        ):
            manager = engine.managers[rule.group]
            if rule.state and hasattr(manager, "cache_blocks_on_free"):
                # vLLM would call it next. It gives the answer's last state its hash, if valid.
                manager.cache_blocks_on_free(theirs)
                block = tables[rule.group][end // rule.block_tokens - 1]
                self.states.append((rule.group, block.block_id, end))


@dataclass(frozen=True)
class StepResult:
    """What all workers and all connectors say of one step."""

    reports: Any  # of this connector's workers; None: there are none
    ended_loads: set[str]  # by request

    @staticmethod
    def of(output: Any) -> StepResult | None:
        """None: they say nothing."""
        reports, ended = output.kv_connector_worker_meta, output.finished_recving
        if not (reports or ended):
            return None
        return StepResult(reports, set(ended or ()))


class Scheduler:
    """What the connector's part in the scheduler knows of its engine."""

    def __init__(self, config: Any, caches: Any, manager: Any, features: Features) -> None:
        """Call it while vLLM binds its manager to the connector. Turns off the features that the
        engine cannot have. Raises Refusal if that is the cache."""
        scheduler = find_in_callers("self", "recompute_kv_load_failures")
        needs.probe(
            features, config=config, caches=caches, manager=manager, block=_first_block(manager),
            scheduler=scheduler,
        )  # fmt: skip
        if why := features.why_off(CACHE) or _refusal(config):
            raise Refusal(why)
        from vllm.v1.core import kv_cache_utils

        self._config, groups = config, caches.kv_cache_groups
        self._scheduler: Any = scheduler
        # None in the process of the caller, which has no loop that could step before it stops.
        self._core: Any = find_in_callers("self", "_handle_shutdown", "is_running")
        self.queue = WaitingQueue(scheduler, manager, keeps_order=needs.ORDER in features)
        self.prefills = RunningPrefills(scheduler, manager)
        self.blocks = BlockPool(manager)
        self.blocks.try_calls()
        self.wraps_resets = needs.RESETS in features
        self.adds_checkpoints = needs.CHECKPOINTS in features
        self.hash_tokens: int = kv_cache_utils.resolve_kv_cache_block_sizes(caches, config)[1]
        managers = self.managers = manager.coordinator.single_type_managers
        self.rules = [rule_of(i, groups[i], managers[i]) for i in caches.prefix_cacheable_group_ids]
        self._check_rules()
        by_group = {rule.group: rule for rule in self.rules}
        # Of all groups, also those that no prefix fills.
        self.all_rules = [
            by_group.get(i, GroupRule(i, block_tokens_of(group, config)))
            for i, group in enumerate(groups)
        ]
        self.resume = self._resume_rule(manager.coordinator)
        # Whether vLLM can continue from the blocks before one that failed to load.
        self.keeps_prefix = len(groups) == 1 and self.rules[0].full
        self.caches_prefixes: bool = config.cache_config.enable_prefix_caching
        self.step_tokens: int = config.scheduler_config.max_num_batched_tokens
        # Whether a long prefill leaves a part of each step to later requests.
        self.shares_steps = bool(
            getattr(config.scheduler_config, "long_prefill_token_threshold", 0)
        )
        self.steps_in_flight: int = config.max_concurrent_batches
        # In steps. Without polling, a worker reports when it enqueues a step, not when that ends.
        self.report_lag = self.steps_in_flight * (config.parallel_config.pipeline_parallel_size > 1)
        self.draft_tokens: int = config.num_speculative_tokens  # in one step of one request
        outermost = getattr(scheduler, "connector", None)
        self.beside_others = not _is_ours(outermost)  # MultiConnector
        others = getattr(outermost, "_connectors", ())
        self.beside_nixl = any("Nixl" in type(each).__name__ for each in others)
        if scheduler is None or not scheduler.recompute_kv_load_failures:
            features.turn_off(
                'vLLM would end a request whose load fails. Set "kv_load_failure_policy": '
                '"recompute" in the outermost --kv-transfer-config',
                *needs.OF_LOADS,
            )
        if not self.keeps_prefix:
            features.turn_off(
                "the model has sliding windows, state layers or several KV cache groups",
                *(needs.BY_LAYER, *needs.OF_SIDE_PASS),
            )
        features.turn_off(self._claim_refusal(), needs.CLAIMS, chosen=True)
        if needs.BY_LAYER in features:
            features.turn_off(_layer_refusal(config, scheduler), needs.BY_LAYER)

    def chunk_end(self, request: Request, tokens: float) -> int:
        """The first token from this one on at which the blocks of all groups and a chunk of prefill
        can end. Some models attend in both directions within an image."""
        size, config = self.resume.alignment, self._config
        end = math.ceil(tokens / size) * size
        if config.scheduler_config.disable_chunked_mm_input or config.model_config.is_mm_prefix_lm:
            for item in (each.mm_position for each in request.theirs.mm_features or ()):
                if item.offset < end < item.offset + item.length:
                    end = math.ceil((item.offset + item.length) / size) * size
        return end

    def cuts_last_window(self, tokens: int) -> bool:
        """After a load of a whole prompt of so many tokens, vLLM computes the last one again. True:
        that token attends to a block that vLLM has left out, because the next one does not."""
        skipped = [
            {each.get_num_skipped_tokens(end) // each.block_size for end in (tokens - 1, tokens)}
            for each in self.managers
        ]
        # With state layers, no connector loads the last token.
        return any(len(its) > 1 for its in skipped) and not any(rule.state for rule in self.rules)

    def free_unread_blocks(self, request: Request) -> None:
        """vLLM gives a load a whole window of the draft model. This frees the blocks before
        GroupRule.first_read(), which a hit in vLLM's own cache does not have either."""
        for rule in self.rules:
            if rule.draft_window:
                manager = self.managers[rule.group]
                manager.remove_skipped_blocks(request.request_id, request.num_prompt_tokens)

    def count_hits(self, request: Request, tokens: int) -> None:
        """Corrects the request's external hit in vLLM's statistics by so many tokens. vLLM's
        counters cannot fall, so a negative number must come just before vLLM counts the hit."""
        stats = self._scheduler.connector_prefix_cache_stats
        if stats is None or request.theirs.num_preemptions:
            return
        stats.hits += tokens
        if hasattr(stats, "hits_by_source"):  # since 0.34
            for source, count in interface.hit_sources({"external_unspecified": tokens}).items():
                stats.hits_by_source[source] = stats.hits_by_source.get(source, 0) + count

    def set_cached_tokens(self, request: Request, loaded: int) -> None:
        """Before its first token: its response reports so many tokens as loaded."""
        own = request.theirs.prefill_stats
        if own is not None and not request.theirs.num_preemptions:
            own.set(request.num_prompt_tokens, own.num_local_cached_tokens, loaded)

    def vocabulary(self) -> int:
        return int(self._config.model_config.get_vocab_size())

    def add_own_request(self, request_id: str, tokens: list[int]) -> None:
        """vLLM computes all its tokens next, and sends the answer to no user. No other request
        finds its blocks. Call it between steps. Raises Refusal."""
        from vllm.sampling_params import SamplingParams
        from vllm.v1.request import Request as Theirs

        if len(tokens) >= self._config.model_config.max_model_len:
            raise Refusal(f"extra forward passes need a --max-model-len above {len(tokens)}")
        sampling = SamplingParams(temperature=0, max_tokens=1, skip_reading_prefix_cache=True)
        first = {"priority": -sys.maxsize, "arrival_time": 0.0}  # of all of vLLM's queues
        request = Theirs(request_id, list(tokens), sampling, None, cache_salt=request_id, **first)
        request.block_hashes.extend(os.urandom(32) for _ in range(len(tokens) // self.hash_tokens))
        self._scheduler.add_request(request)
        if request in list(waiting := self._scheduler.waiting):
            waiting.remove_request(request)
            waiting.prepend_request(request)

    def abort_if_running(self, request_id: str) -> None:
        from vllm.v1.request import RequestStatus

        if request_id in map(id_of, self._scheduler.running):
            self._scheduler.finish_requests(request_id, RequestStatus.FINISHED_ABORTED)

    def without_deferred_frees(self, call: Callable[[], bool]) -> bool:
        """Makes a call that needs all blocks to be free, and that writes to none. Only beside a
        connector does vLLM keep the blocks of an ended request until the steps in flight end."""
        deferred = getattr(self._scheduler, "deferred_frees", ())
        return self.blocks.while_free([blocks for _, blocks in deferred], call)

    def is_paused(self) -> bool:
        return bool(self._scheduler.pause_state.name != "UNPAUSED")

    def is_stopping(self) -> bool:
        """It has got a signal to stop, and steps on while a request or the connector has work."""
        return self._core is not None and not self._core.is_running()

    def stays_paused(self) -> bool:
        """It is paused and does not stop, so its work can wait for later steps."""
        return self.is_paused() and not self.is_stopping()

    def has_time_to_stop(self) -> bool:
        """By default vLLM's server kills its engine right after the signal to stop."""
        return self._core is not None and self._config.shutdown_timeout > 0

    def is_frozen(self) -> bool:
        """It is paused, and its running requests do not go on either."""
        return bool(self._scheduler.pause_state.name == "PAUSED_ALL")

    def _resume_rule(self, coordinator: Any) -> ResumeRule:
        alignment = math.lcm(*(rule.block_tokens for rule in self.all_rules))
        interval = getattr(self._config.cache_config, "prefix_cache_retention_interval", None)
        attention = {(rule.full, rule.block_tokens) for rule in self.rules if not rule.state}
        tails = getattr(coordinator, "enable_partial_hash_hits", False)
        return ResumeRule(
            alignment,
            alignment if interval is None else interval,
            lookahead_tokens(self._config),
            tails and attention == {(True, alignment)},
        )

    def _claim_refusal(self) -> str:
        """A second save brings back only the blocks of full attention."""
        if not self.caches_prefixes:
            return "vLLM caches no prefixes"
        if self.beside_others:
            return "another connector may need the stored KV"
        whole = [rule for rule in self.rules if not rule.trailing]
        if not (whole and all(rule.full for rule in whole)):
            return "vLLM does not keep whole prompts of this model"
        if len(whole) < len(self.rules) and self.resume.interval:
            return "the stored runs have periodic checkpoints"
        return ""

    def _check_rules(self) -> None:
        if not self.rules:
            raise Refusal("the model has no KV cache that a prefix can fill")
        for rule in self.rules:
            if rule.state and not self._config.cache_config.enable_prefix_caching:
                raise Refusal(
                    "vLLM keeps the states of Mamba layers only with --enable-prefix-caching"
                )
            if rule.block_tokens % self.hash_tokens:
                raise Refusal(
                    f"KV cache group {rule.group} has blocks of {rule.block_tokens} tokens, "
                    f"but vLLM's hashes cover {self.hash_tokens}"
                )


def _is_ours(connector: object) -> bool:
    return any(kind.__module__.startswith("terrace.") for kind in type(connector).__mro__)


def _first_block(manager: Any) -> Any:
    blocks = getattr(getattr(manager, "block_pool", None), "blocks", None)
    return blocks[0] if blocks else None


def _refusal(config: Any) -> str:
    parallel, model = config.parallel_config, config.model_config
    if not model.is_prefix_caching_supported or model.is_encoder_decoder:
        return "vLLM says that this model cannot continue from a cached prefix"
    if parallel.distributed_executor_backend == "external_launcher" and parallel.world_size > 1:
        return "external_launcher runs a scheduler in each rank, and they could disagree"
    if getattr(config.cache_config, "calculate_kv_scales", False):
        return "with calculate_kv_scales each engine scales its KV differently"
    return ""


def _layer_refusal(config: Any, scheduler: Any) -> str:
    """Why vLLM cannot take back a step whose load failed. Empty: it can."""
    handle = getattr(scheduler, "_handle_invalid_blocks", None)
    if "_preempt_request" in getattr(getattr(handle, "__code__", None), "co_names", ()):
        return ""  # since 0.36 it preempts the request, and drops its outputs in flight
    if config.max_concurrent_batches > 1:
        return "before 0.36, vLLM cannot repeat a step under async scheduling or in a pipeline"
    if getattr(config, "use_v2_model_runner", True):
        return "before 0.36, vLLM's model runner V2 cannot repeat a step"
    speculation = config.speculative_config
    if speculation is not None and speculation.method not in ("ngram", "suffix"):
        return "before 0.36, vLLM cannot repeat a step of a draft model"
    return ""
