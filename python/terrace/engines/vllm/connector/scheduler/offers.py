"""How many tokens of a request the workers should load, by the answer of its lookup.

All methods run on the scheduler's thread and return at once.
"""

from __future__ import annotations

import logging
import time
from dataclasses import replace

from terrace.engines.core.late_nodes import LateNodes
from terrace.engines.core.load_rule import LoadLimits
from terrace.engines.core.warnings import Warnings
from terrace.engines.vllm.connector.metrics import Statistics
from terrace.engines.vllm.connector.scheduler.engine_identity import EngineIdentity
from terrace.engines.vllm.connector.scheduler.handover import ForeignHandover
from terrace.engines.vllm.connector.scheduler.lookup import Answer, Question
from terrace.engines.vllm.connector.scheduler.request_state import Offer, RequestState

log = logging.getLogger(f"vllm.{__name__}")


class Offers:
    def __init__(
        self,
        identity: EngineIdentity,
        statistics: Statistics,
        *,
        tails: bool,
        marks_branches: bool = True,
    ) -> None:
        """`tails`: a request can resume inside a block. `marks_branches`: vLLM is told where a
        prompt branches from a stored one, and keeps a checkpoint there."""
        self._marks_branches = marks_branches
        self._identity, self._statistics, self._tails = identity, statistics, tails
        self._late_nodes, self._warnings = LateNodes(), Warnings(log)
        self._late_disks = LateNodes()  # their memory may still be fast
        self.punctual: set[int] = set()  # the nodes whose last loads were in time

    def make(
        self, state: RequestState, question: Question, answer: Answer, local: int, *, overlaps: bool
    ) -> Offer | None:
        """`local`: the tokens of vLLM's own cache. `overlaps`: extra passes are still on. None: the
        request waits for further blocks of its prefill engine."""
        shared = answer.attended_tokens
        if self._marks_branches and shared > answer.hit_tokens and state.remote_prefill is None:
            # vLLM has freed the windows before the end of its own hit.
            state.request.branch = max(state.request.branch, shared, local)
        # The request saves the blocks of the legacy identity under the current one.
        is_legacy, best = answer.legacy is not None, answer.legacy or answer
        state.hashes.exact = best.exact_hashes
        if state.remote_prefill is not None:
            end = self._handed_over(state, question, best, local)
            if end is None:
                return None
            return Offer(best, local, end, is_legacy=is_legacy, is_handover=True)
        stored = best.hit_tokens
        worth, overlap = best.choice.worth_tokens, best.choice.overlap if overlaps else None
        end = end_max = 0 if overlap else self._end_without_late_tiers(best, local)
        if overlap is not None:
            end = overlap.blocks(question.tokens_max // best.block_tokens) * best.block_tokens
        elif worth is not None and max(worth, local) < stored:
            end = min(end, best.hit(max(worth, local)))
        end = max(end, local)
        seconds = (end - local) * best.choice.token_seconds
        limits = LoadLimits(stall_seconds=seconds, link_seconds=seconds)
        spared = max(0, stored - end)
        return Offer(best, local, end, spared, limits, is_legacy, bool(overlap), end_max=end_max)

    def avoids(self, node: int) -> bool:
        """Whether no request may wait for any tier of the node."""
        return self._late_nodes.avoids(node, time.monotonic())

    def _end_without_late_tiers(self, answer: Answer, local: int) -> int:
        if self.avoids(answer.holder):
            return 0
        avoids_disks = self._late_disks.avoids(answer.holder, time.monotonic())
        if avoids_disks and answer.hit_tokens > local and 1 in answer.on_disk:
            return min(answer.hit_tokens, answer.in_memory(local))
        return answer.hit_tokens

    def load_ended(self, offer: Offer, *, late: bool) -> None:
        now, node = time.monotonic(), offer.answer.holder
        (self.punctual.discard if late else self.punctual.add)(node)
        answer = offer.answer
        reads_disk = 1 in answer.on_disk and answer.sources(offer.begin, offer.end)["disk"] > 0
        pauses = self._late_disks if reads_disk else self._late_nodes
        if not (late and offer.limits.stall_seconds):
            pauses.in_time(node, now)
            self._late_nodes.in_time(node, now)
            return
        pause = pauses.late(node, offer.limits.stall_seconds, now)
        self._statistics.add("loads_late")
        self._warnings.log(
            f"a load from node {node:016x} was late, so for {pause:.1f} s no request waits for "
            + ("the disks of that node" if reads_disk else "that node")
        )

    def shares_kv(self, handover: ForeignHandover) -> bool:
        """Whether this engine may store the KV of that prefill engine as its own. It trusts one
        that has not said its identity."""
        if handover.is_lossy:
            why = 'has the kv_form "hot"; give both engines the same kv_form'
        elif handover.identity and self._identity.differs_from_prefill(handover.identity):
            why = "has another identity; give both engines the same weights and options"
        else:
            return True
        self._warnings.log(f"a request's KV is not saved, because its prefill engine {why}")
        self._statistics.add("handovers_of_other_identity")
        return False

    def _handed_over(
        self, state: RequestState, question: Question, answer: Answer, local: int
    ) -> int | None:
        """The end of the load. None: the request waits."""
        prefill, missing, unit = state.remote_prefill, answer.missing, state.hashes.unit
        assert prefill is not None
        complete = replace(answer, missing={rule: bytes(len(its)) for rule, its in missing.items()})
        stored, wanted = answer.hit_tokens, complete.restorable(prefill.tokens)
        if self._tails and missing:
            wanted = min(prefill.tokens // unit * unit, state.hashes.tokens())
        if (partial := prefill.partial) is not None and missing:
            wanted = partial.end if prefill.tokens == partial.end else wanted
            if partial.end <= question.tokens_max and not any(1 in its for its in missing.values()):
                stored = partial.end
        if wanted > question.tokens_max:  # its max_load_tokens
            wanted = complete.restorable(question.tokens_max)
        found = max(stored, local)
        if not prefill.over:
            lacks = found < wanted and not answer.failed
            in_vain = lacks and self._identity.differs_from_prefill(prefill.identity)
            progress = max(found, answer.attended(prefill.tokens))  # checkpoints come last
            if lacks and not in_vain and prefill.goes_on(progress, question.asked):
                return None
            prefill.over = True
            self._statistics.add("handovers")
            self._statistics.add("handovers_incomplete", int(found < wanted or answer.failed))
            self._statistics.add("handovers_of_other_identity", int(in_vain))
            self._statistics.add("handover_seconds", time.monotonic() - prefill.begun)
        return found
