"""Chooses how a request gets its stored tokens: by a plain load, by layer, or by a jump. Pure."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from terrace.engines.vllm_connector.metadata import WAIT_SECONDS_MIN
from terrace.engines.vllm_connector.scheduler.lookup import Answer
from terrace.engines.vllm_connector.scheduler.request_state import Offer

_LOSS_MAX = 0.08  # of a request's prefill time: what a node that fails may cost it
_JUMP_TOKENS_MIN = 256  # fewer do not pay for a further step, unless the prompt is short


def next_back(answer: Answer, front: int, prompt: int, block: int) -> range:
    """The next stored tokens that a front from this token on should jump over; or none."""
    for stretch in answer.choice.stretches:
        back = range(max(stretch.start, front - front % block + block), stretch.stop)
        seconds = len(back) * answer.choice.token_seconds
        is_brief = 0 < seconds < min(WAIT_SECONDS_MIN, answer.load_seconds(back.start, back.stop))
        if len(back) >= min(_JUMP_TOKENS_MIN, prompt / 4) and not is_brief:
            return back
    return range(0)


def before_jump(offer: Offer, prompt: int, others: Callable[[], tuple[float, int, int]]) -> Offer:
    """The part of the offer for which the request waits; it jumps over the other stored tokens.
    others() returns the seconds of the loads under way, and the numbers of the waiting requests
    that will mostly load and mostly compute."""
    answer, begin, stored = offer.answer, offer.begin, offer.answer.hit_tokens
    token_seconds = answer.choice.token_seconds
    patience = max(_LOSS_MAX * (prompt - begin) * token_seconds, WAIT_SECONDS_MIN)
    for end in (offer.end, min(offer.end, answer.in_memory(begin))):
        if 8 * (end - begin) >= stored - begin and 2 * answer.load_seconds(begin, end) <= patience:
            seconds = min(offer.patience, patience)
            return replace(offer, end=end, spared_tokens=0, patience=seconds)
    # A front saves link time for this request and the other loads, and delays every prefill.
    busy, loads, prefills = others()
    load, compute = busy + answer.load_seconds(begin, stored), (stored - begin) * token_seconds
    if offer.end >= stored and load <= compute and load * (1 + loads) <= compute * prefills:
        return replace(offer, patience=min(offer.patience, max(patience, 2 * load)))
    return replace(offer, end=begin, spared_tokens=0)


def by_layer_if_it_pays(offer: Offer, prompt: int, step_tokens: int) -> Offer:
    """It pays if the request's first step hides the load. After a failure the whole batch has
    waited, and vLLM repeats two steps of tokens that cost up to twice the mean."""
    answer, rest = offer.answer, prompt - offer.end
    token_seconds, load = answer.choice.token_seconds, answer.load_seconds(offer.begin, offer.end)
    patience = max(2 * load, WAIT_SECONDS_MIN)
    loss = patience + 2 * min(rest, 2 * step_tokens) * token_seconds
    is_hidden = load <= min(rest, step_tokens) * token_seconds
    pays = is_hidden and loss <= _LOSS_MAX * (prompt - offer.begin) * token_seconds
    return replace(offer, by_layer=True, patience=patience) if pays else offer
