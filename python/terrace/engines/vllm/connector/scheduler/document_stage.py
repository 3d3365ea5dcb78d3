"""Lets documents fill a prompt behind its prefix hit. All methods run on the scheduler's thread.

A request first gets its exact hit. Blocks that depend on a reused document have approximate names,
in vLLM's cache and on the nodes. If such blocks continue the exact hit, the request takes those
names from there on, and its ordinary lookup and load go on under them. Documents fill only what
remains. A request that finds neither keeps its names, and is an ordinary one.
"""

from __future__ import annotations

import functools
import hashlib
from dataclasses import replace

from terrace.engines.core.documents.fill import Fill
from terrace.engines.core.documents.plan import DocumentPlan
from terrace.engines.vllm.connector.documents.queue_watcher import QueueWatcher
from terrace.engines.vllm.connector.documents.requests import DocumentRequest, DocumentRequests
from terrace.engines.vllm.connector.metadata import DocumentOutcome, DocumentWork
from terrace.engines.vllm.connector.scheduler.jumps import Jumps
from terrace.engines.vllm.connector.scheduler.loads_in_flight import REPEATED_PART
from terrace.engines.vllm.connector.scheduler.planner import Planner, Wait
from terrace.engines.vllm.connector.scheduler.request_lookups import RequestLookups
from terrace.engines.vllm.connector.scheduler.request_state import Offer, RequestState
from terrace.engines.vllm.internals import scheduler as vllm

_SEARCH_WAIT_SECONDS = 0.002  # then the request waits for a later step


@functools.lru_cache
def _permutation(tag: bytes) -> bytes:
    return bytes(sorted(range(256), key=lambda byte: hashlib.sha256(tag + bytes([byte])).digest()))


def _approximate_names(plan: DocumentPlan, request: vllm.Request) -> bytes:
    """A permutation of the byte values, which makes an approximate name of an exact hash. It is
    much faster than hashing each hash again. Stored blocks depend on it."""
    owner = request.request_id if plan.repairs_anew else ""
    return _permutation(f"terrace documents {plan.method} {float(plan.amount)} {owner}".encode())


class DocumentStage:
    def __init__(
        self,
        engine: vllm.Scheduler,
        requests: DocumentRequests,
        watcher: QueueWatcher,
        planner: Planner,
        lookups: RequestLookups,
        *,
        jumps: Jumps,
    ) -> None:
        self._engine = engine
        self._requests = requests
        self.watcher = watcher
        self._planner = planner
        self._lookups = lookups
        self._jumps = jumps

    def offer(self, state: RequestState, local: int) -> Offer | Wait:
        """As Planner.offer(), for a request whose search has begun."""
        documents = state.documents
        assert documents is not None
        assert documents.plan is not None
        if documents.plan.ingest:
            prefix = self._offer_to_ingest(state, documents.plan, local)
        else:
            prefix = self._offer_prefix(state, documents.plan, local)
        if isinstance(prefix, Wait):
            return prefix
        if self._meets_silence(prefix):
            self._requests.report_error(documents, "the node does not answer")
            return prefix
        if self.watcher.holds(documents) or self._requests.waits_for_ingests(documents):
            return Wait.ASIDE
        if not self._requests.has_answer(documents, _SEARCH_WAIT_SECONDS):
            return self._planner.wait_for_answer(state)
        return self._with_documents(state, documents, prefix)

    def _meets_silence(self, prefix: Offer) -> bool:
        """Whether further lookups would only wait for their deadlines."""
        return prefix.answer.failed and self._lookups.service.is_silent

    def _offer_to_ingest(self, state: RequestState, plan: DocumentPlan, local: int) -> Offer | Wait:
        """An ingest must compute its documents, also if vLLM has blocks with the same tokens."""
        if state.reuse.is_private:
            return Offer.nothing(local)
        state.reuse.is_private = True
        request = state.request
        request.rename_blocks(request.request_id.encode(), plan.prefix // self._engine.hash_tokens)
        return Wait.IN_LINE  # vLLM must ask its own cache again

    def _offer_prefix(self, state: RequestState, plan: DocumentPlan, local: int) -> Offer | Wait:
        """The exact hit, and the approximate blocks behind it. A few such blocks do not count,
        because they may hold only the first words of a document, and make the answer inexact."""
        exact = self._planner.offer(state, local)
        if isinstance(exact, Wait) or state.reuse.approximate_from is not None:
            return exact
        size = self._engine.hash_tokens
        hit = max(local, exact.answer.hit_tokens)
        if plan.repairs_anew or hit + 2 * size >= state.request.num_tokens:
            return exact
        names = state.reuse.approximate_names = _approximate_names(plan, state.request)
        too_few = hit + max(1, (state.request.num_tokens - hit) // REPEATED_PART // size) * size
        needed = (state.request.block_hashes[i] for i in (local // size, too_few // size))
        group = self._engine.rules[0].group
        if all(self._engine.blocks.has_cached_block(h.translate(names), group) for h in needed):
            self._rename(state, plan, local)
            self._lookups.release(state)
            return Wait.IN_LINE  # vLLM must ask its own cache again
        if self._meets_silence(exact) or not self._planner.may_load(state):
            return exact
        is_stored = self._probe(state, names, hit, too_few)
        if is_stored is None:
            return self._planner.wait_for_answer(state)
        return self._offer_probed(state, plan, local) if is_stored else exact

    def _offer_probed(self, state: RequestState, plan: DocumentPlan, local: int) -> Offer | Wait:
        own = state.reuse
        assert own.probe is not None
        self._lookups.adopt(state, own.probe)
        own.probe = None
        self._rename(state, plan, own.probed_hit)
        return self._planner.offer(state, local)

    def _probe(self, state: RequestState, names: bytes, hit: int, too_few: int) -> bool | None:
        """Whether approximate blocks on the nodes lengthen the hit to more than `too_few` tokens.
        None: not known yet."""
        own = state.reuse
        size = self._engine.hash_tokens
        current = state.lookups.current
        assert current is not None
        digest = current.question.weights_digest
        if own.probe is None or (own.probed_hit, own.probe.question.weights_digest) != (
            hit,
            digest,
        ):
            self._drop_probe(state)
            hashes = list(state.request.block_hashes)
            hashes[hit // size :] = [each.translate(names) for each in hashes[hit // size :]]
            own.probe = self._lookups.ask_under(current, hashes)
            own.probed_hit = hit
        if not own.probe.decides(too_few):
            self._lookups.wait(own.probe, too_few, is_idle=not self._engine.queue.running())
        if (answer := self._lookups.answer_of(state, own.probe)) is None:
            return False if own.probe.decides(too_few) else None
        return answer.hit_tokens > too_few

    def _drop_probe(self, state: RequestState) -> None:
        if state.reuse.probe is not None:
            self._lookups.drop(state.reuse.probe)
            state.reuse.probe = None

    def _rename(self, state: RequestState, plan: DocumentPlan, token: int) -> None:
        """The blocks get approximate names, from the one with this token on."""
        first = token // self._engine.hash_tokens
        state.request.translate_hashes(_approximate_names(plan, state.request), first)
        state.reuse.approximate_from = first * self._engine.hash_tokens
        limit = state.options.max_offload_tokens
        if plan.repairs_anew and (limit is None or limit > token):  # no request would find them
            state.options = replace(state.options, max_offload_tokens=token)
        state.saves.partial = None  # it has an exact name
        self._jumps.unwatch(state)
        self._drop_probe(state)

    def _with_documents(
        self, state: RequestState, documents: DocumentRequest, prefix: Offer
    ) -> Offer:
        assert documents.plan is not None
        hit = max(prefix.begin, prefix.answer.hit_tokens)
        start = min(prefix.end, hit)  # an overlapped load would also fill gaps
        first = max(hit, state.reuse.approximate_from or 0)
        if (fill := self._requests.fill(documents, first, start)) is None:
            return prefix
        if not state.reuses_documents:
            self._rename(state, documents.plan, fill.first)
        self._jumps.unwatch(state)
        return replace(prefix, end=start, end_max=0, overlaps=False, fill=self._fitted(fill))

    def _fitted(self, fill: Fill) -> Fill:
        """vLLM would wait for ever for more blocks than it has."""
        slots = self._engine.blocks.usable * self._engine.rules[0].block_tokens
        return replace(fill, slots=max(fill.end, min(fill.slots, slots)))

    def begin(self, state: RequestState, tokens: int) -> None:
        """vLLM has given the request blocks, and takes so many tokens from the workers."""
        documents = state.documents
        offer = state.load.offer
        own = state.reuse
        assert documents is not None
        if own.has_begun:
            return
        own.has_begun = True
        self.watcher.remove(documents)
        self._drop_probe(state)
        hit = 0 if offer is None else max(offer.end, offer.answer.hit_tokens)
        if own.approximate_from is not None:
            documents.has_approximate_hit = offer is None or hit > own.approximate_from
        if offer is None or offer.fill is None or not tokens:
            self._requests.begin_without(documents, hit)

    def work(self, state: RequestState, tokens: int, table: list[int]) -> DocumentWork:
        """After begin(), for an offer with a fill. Until the workers report what they have loaded,
        only the prefix counts as a hit."""
        offer = state.load.offer
        assert state.documents is not None
        assert offer is not None
        assert offer.fill is not None
        if offer.begin + tokens != offer.last:
            raise RuntimeError(f"vLLM takes {tokens} of {offer.last - offer.begin} offered tokens")
        state.reuse.prefix_tokens = offer.end - offer.begin
        self._engine.count_hits(state.request, offer.end - offer.last)
        return self._requests.work(state.documents, table, offer.end, offer.fill)

    def end(self, state: RequestState, outcome: DocumentOutcome) -> None:
        """The workers have done the request's work."""
        assert state.documents is not None
        self._requests.ended(state.documents, outcome)
        self._engine.count_hits(state.request, outcome.tokens_kept)
        prefix = 0 if state.load.gave_up else state.reuse.prefix_tokens
        self._engine.set_cached_tokens(state.request, prefix + outcome.tokens_kept)

    def remove(self, state: RequestState) -> None:
        assert state.documents is not None
        self.watcher.remove(state.documents)
        self._requests.remove(state.documents)
        self._drop_probe(state)
