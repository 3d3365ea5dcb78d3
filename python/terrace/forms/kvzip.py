"""The importance of KV by KVzip (NeurIPS 2025), for the saves of a coded namespace.

    scores = kvzip_scores(model, tokenizer, tokens)
    blocks = terrace.Blocks(namespace, pool, keys, ids, form="hot", scores=for_save(scores, 16))

The model repeats the context. The score of a token in a KV head is the most attention that it gets
meanwhile. So the scores depend on no question, and cost more than a second prefill.
"""

from __future__ import annotations

import base64
import contextlib
from array import array
from collections.abc import Iterator, Sequence
from typing import Any

import torch
import transformers
from transformers.integrations.sdpa_attention import sdpa_attention_forward
from transformers.masking_utils import sdpa_mask

from terrace.engines.core.transformers_names import call_with_cache
from terrace.forms.basis import bytes_of
from terrace.forms.texts import encode
from terrace.hot_cold import Scores

_PROMPT = "\n\nRepeat the previous context exactly.\n\n"
_PIECE_TOKENS = 2048  # repeated at once; a longer context would need twice its positions
_CUE_TOKENS = 8  # of the piece before, so that the model knows where to go on
_ROWS = 64  # queries whose attention is in memory at once
_ATTENTION = "terrace_kvzip"


def kvzip_scores(
    model: Any, tokenizer: Any, tokens: Sequence[int], cache: Any = None
) -> torch.Tensor:
    """[layers * KV heads, tokens] in float32 on the CPU, from 0 to 1. `model` is a decoder of
    transformers that uses its AttentionInterface; nothing else may call it meanwhile. `cache`: a
    DynamicCache with all KV of these tokens, which saves the prefill; it keeps its contents.

    ValueError: no tokens, too many for the model, or a model with another attention."""
    prompt, count = encode(tokenizer, _PROMPT), len(tokens)
    needed = count + len(prompt) + min(count, _CUE_TOKENS + _PIECE_TOKENS)
    limit = getattr(model.config.get_text_config(), "max_position_embeddings", needed)
    if not count or needed > limit:
        raise ValueError(
            f"KVzip needs at least one token, and {needed} positions for these {count}; "
            f"the model has {limit}"
        )
    if cache is not None and cache.get_seq_length() != count:
        raise ValueError(f"the cache has {cache.get_seq_length()} tokens; it must have {count}")

    def run(ids: Sequence[int], **more: Any) -> None:
        inputs = torch.tensor([ids], device=model.device)
        call_with_cache(model.base_model, cache, inputs, use_cache=True, **more)

    scores = []
    with torch.inference_mode():
        if cache is None:
            cache = transformers.DynamicCache()
            run(tokens)
        with _observed(model):
            for begin in range(0, count, _PIECE_TOKENS):
                piece = slice(begin, min(count, begin + _PIECE_TOKENS))
                again = [*prompt, *tokens[max(0, begin - _CUE_TOKENS) : piece.stop]]
                layers: list[torch.Tensor] = []
                run(again, terrace_scores=(piece, layers))
                cache.crop(-len(again))
                if not layers:
                    name = type(model).__name__
                    raise ValueError(f"{name} does not use the AttentionInterface of transformers")
                scores.append(torch.cat(layers))
    return torch.cat(scores, 1).cpu()


def for_save(scores: torch.Tensor, tokens_per_chunk: int) -> Scores:
    """For a save of the full chunks of these tokens. `scores` is [layers * KV heads, tokens], or
    [1, tokens] for one score a token, such as scores.mean(0, keepdim=True)."""
    if scores.dim() != 2 or not 1 <= tokens_per_chunk <= scores.shape[1]:
        raise ValueError(
            f"scores of the shape {list(scores.shape)} fill no chunk of {tokens_per_chunk} tokens; "
            "they must be [heads, tokens]"
        )
    chunks = scores.float().unfold(1, tokens_per_chunk, tokens_per_chunk).transpose(0, 1)
    return Scores(array("f", bytes_of(chunks)), len(scores), tokens_per_chunk)


@contextlib.contextmanager
def _observed(model: Any) -> Iterator[None]:
    transformers.AttentionInterface.register(_ATTENTION, _attention)
    transformers.AttentionMaskInterface.register(_ATTENTION, sdpa_mask)
    before = model.config._attn_implementation
    model.set_attn_implementation(_ATTENTION)
    try:
        yield
    finally:
        model.set_attn_implementation(before)


def _attention(
    module: Any,
    query: torch.Tensor,
    key: torch.Tensor,
    value: torch.Tensor,
    attention_mask: torch.Tensor | None,
    *more: Any,  # kvpress wraps every registered attention, and passes the dropout by position
    **options: Any,
) -> Any:
    """Attends as SDPA does, and notes the scores of one layer. The tensors are [1, heads, tokens,
    head_size]. Several queries behind a cache always have a mask."""
    if "terrace_scores" in options and attention_mask is not None:
        piece, layers = options.pop("terrace_scores")
        scaling = options.get("scaling") or query.shape[-1] ** -0.5
        heads, past = key.shape[1], key.shape[2] - query.shape[2]
        keys, best = key[0].float().mT * scaling, []
        for at in range(0, query.shape[2], _ROWS):
            rows, seen = query[0, :, at : at + _ROWS].float(), slice(past + at + _ROWS)
            logits = rows.reshape(heads, -1, rows.shape[-1]) @ keys[..., seen]
            logits = logits.unflatten(1, (-1, rows.shape[1]))
            logits += torch.where(attention_mask[0, 0, at : at + _ROWS, seen], 0, -torch.inf)
            best.append(logits.softmax(-1)[..., piece].amax((1, 2)))
        layers.append(torch.stack(best).amax(0))
    return sdpa_attention_forward(module, query, key, value, attention_mask, *more, **options)


def for_request(scores: torch.Tensor) -> dict[str, Any]:
    """`scores` [heads, tokens] as `kv_transfer_params` of a vLLM request with these tokens."""
    values = scores.float().cpu().T.contiguous()
    ranks = torch.searchsorted(values.flatten().sort().values, values) * 256 // values.numel()
    packed = base64.b64encode(ranks.to(torch.uint8).numpy().tobytes()).decode()
    return {"kv_scores": {"heads": len(scores), "values": packed}}
