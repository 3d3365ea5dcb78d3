"""The requests that wait with the blocks of a load. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from terrace.engines.vllm.connector.scheduler.request_state import Offer, RequestState

_SHARED_PART = 8  # a request waits for another one's load if that has one such part of its own
# The same if the other one computes a prefix beside its documents. Without reuse, vLLM would
# compute that prefix only once, so a request repeats at most this part of its tokens.
REPEATED_PART = 32


@dataclass
class _Load:
    state: RequestState
    end: int  # tokens
    first_hash: bytes | None  # of its first block. None: no other request can use its blocks


class LoadsInFlight:
    """From the allocation of a load's blocks until its request runs or gives them back."""

    def __init__(self, hash_tokens: int, *, resumes_anywhere: bool) -> None:
        """`resumes_anywhere`: vLLM's own cache can serve any part of a loaded prefix."""
        self._hash_tokens, self._resumes_anywhere = hash_tokens, resumes_anywhere
        self._loads: dict[str, _Load] = {}
        self._by_first_hash: dict[bytes | None, dict[str, _Load]] = {}
        self._with_documents: dict[str, _Load] = {}

    def __len__(self) -> int:
        return len(self._loads)

    def __contains__(self, request_id: str) -> bool:
        return request_id in self._loads

    def __iter__(self) -> Iterator[RequestState]:
        return (load.state for load in self._loads.values())

    def add(self, state: RequestState, offer: Offer, *, is_shared: bool) -> None:
        """`is_shared`: vLLM's own cache will have the offer's tokens."""
        request_id, first = state.request.request_id, self._hash_after(state, offer.begin)
        load = self._loads[request_id] = _Load(state, offer.last, first if is_shared else None)
        self._by_first_hash.setdefault(load.first_hash, {})[request_id] = load
        if is_shared and offer.fill is not None:
            self._with_documents[request_id] = load

    def remove(self, request_id: str) -> RequestState | None:
        if (load := self._loads.pop(request_id, None)) is None:
            return None
        self._with_documents.pop(request_id, None)
        del self._by_first_hash[load.first_hash][request_id]
        if not self._by_first_hash[load.first_hash]:
            del self._by_first_hash[load.first_hash]
        return load.state

    def leader_of(self, state: RequestState, begin: int, end: int) -> str | None:
        """A request whose load brings a good part of these tokens to vLLM's own cache."""
        first = self._hash_after(state, begin)
        for request_id, load in self._by_first_hash.get(first, {}).items() if first else ():
            if self.brings((load.state, load.end), state, range(begin, end)):
                return request_id
        return None

    def leader_with_documents(self, state: RequestState, begin: int) -> str | None:
        """A request with documents that makes the KV of some of this one's tokens from `begin` on,
        under names that this one may take."""
        if not self._with_documents:
            return None
        last = begin + (state.request.num_tokens - begin) // REPEATED_PART
        if (own := self._hash_after(state, last)) is None:
            return None
        names = own, own.translate(state.reuse.approximate_names)
        for request_id, load in self._with_documents.items():
            has_block = last - last % self._hash_tokens + self._hash_tokens <= load.end
            if has_block and self._hash_after(load.state, last) in names:
                return request_id
        return None

    def brings(self, load: tuple[RequestState, int], state: RequestState, tokens: range) -> bool:
        """As leader_of() for one load, by its request and its end."""
        leader, end = load
        # With windows or states, vLLM can resume only at the end of the load.
        last = tokens.start + len(tokens) // _SHARED_PART if self._resumes_anywhere else end - 1
        is_within = tokens.start <= last < min(end, tokens.stop)
        return is_within and self._hash_after(state, last) == self._hash_after(leader, last)

    def _hash_after(self, state: RequestState, tokens: int) -> bytes | None:
        """vLLM's own hash, by which its cache would find the block."""
        hashes, index = state.request.block_hashes, tokens // self._hash_tokens
        return hashes[index] if index < len(hashes) else None
