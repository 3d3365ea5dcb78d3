"""Chooses how a request gets its stored tokens: by a plain load, by layer, or by a jump. Pure."""

from __future__ import annotations

from dataclasses import replace

from terrace.engines.core.load_rule import (
    ESTIMATE_MARGIN,
    IDLE_LOSS_SHARE,
    WAIT_SECONDS_MIN,
    LoadLimits,
    OtherRequests,
    plain_load_limits,
)
from terrace.engines.vllm.connector.scheduler.lookup import Answer
from terrace.engines.vllm.connector.scheduler.request_state import Offer

_PLAIN_SHARE_MIN = 1 / 8  # of a hit: a smaller part is not worth a load of its own before a jump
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


def before_jump(offer: Offer, others: OtherRequests) -> Offer:
    """The part of the hit for which the request waits; it jumps over the other stored tokens."""
    answer = offer.answer
    least = offer.begin + _PLAIN_SHARE_MIN * (answer.hit_tokens - offer.begin)
    for end in (offer.end_max, min(offer.end_max, answer.in_memory(offer.begin))):
        if end >= least and (plain := _plain_load(offer, end, others)):
            return replace(plain, spared_tokens=0)
    return replace(offer, end=offer.begin, spared_tokens=0)


def without_jump(offer: Offer, others: OtherRequests) -> Offer:
    """For a request that cannot jump. The offer is the best one if the GPU has no other work."""
    if others.computing and offer.end_max > offer.begin and offer.answer.choice.token_seconds:
        return _plain_load(offer, offer.end_max, others) or offer
    return offer


def _plain_load(offer: Offer, end: int, others: OtherRequests) -> Offer | None:
    """None: the request should not wait for the tokens up to `end`."""
    answer = offer.answer
    compute_seconds = (end - offer.begin) * answer.choice.token_seconds
    limits = plain_load_limits(answer.load_seconds(offer.begin, end), compute_seconds, others)
    if limits is None:
        return None
    return replace(offer, end=end, spared_tokens=answer.hit_tokens - end, limits=limits)


def by_layer_if_it_pays(offer: Offer, prompt: int, step_tokens: int) -> Offer:
    """It pays if the request's first step hides the load. After a failure the whole batch has
    waited, and vLLM repeats two steps of tokens that cost up to twice the mean."""
    answer, rest = offer.answer, prompt - offer.end
    token_seconds, load = answer.choice.token_seconds, answer.load_seconds(offer.begin, offer.end)
    patience = max(ESTIMATE_MARGIN * load, WAIT_SECONDS_MIN)
    loss = patience + 2 * min(rest, 2 * step_tokens) * token_seconds
    is_hidden = load <= min(rest, step_tokens) * token_seconds
    pays = is_hidden and loss <= IDLE_LOSS_SHARE * (prompt - offer.begin) * token_seconds
    return replace(offer, by_layer=True, limits=LoadLimits(patience)) if pays else offer
