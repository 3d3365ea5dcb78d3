"""What vLLM's CUDA kernels demand of their arguments, and their versions in torch do not. Some of
it they check. For the rest they read wrong memory, because they take only the stride of a token.

The sources: vLLM's pos_encoding_kernels.cu and cache_kernels.cu, and its calls of FlashAttention.
"""

import collections

import torch

applied = collections.Counter()  # calls that have passed, by kernel


def _is_vector(tensor, dtype):
    return tensor.dim() == 1 and tensor.dtype == dtype and tensor.is_contiguous()


def rotary_embedding(rope, positions, query, key):
    tokens, given = len(positions), [query] if key is None else [query, key]
    assert _is_vector(positions, torch.int64)
    assert tokens > 0, "the launch divides by it"
    assert 0 <= positions.min() <= positions.max() < len(rope.cos_sin_cache)
    for each in given:
        assert (len(each), each.dtype, each.stride(-1)) == (tokens, query.dtype, 1)
        assert each[0].numel() % rope.head_size == 0
    assert query[0].numel() % given[-1][0].numel() == 0, "num_heads % num_kv_heads"
    applied["rotary_embedding"] += 1


def reshape_and_cache(key, value, cache, slots):
    assert _is_vector(slots, torch.int64)
    assert len(slots) > 0, "a grid cannot be empty"
    assert slots.max() < cache.shape[0] * cache.shape[1]
    assert key.shape[1:] == cache.shape[2:]
    for each in (key, value):
        assert len(each) >= len(slots)
        assert each[0].is_contiguous(), "the heads of a token must be adjacent"
        assert each.dtype == (key.dtype if cache.element_size() == 1 else cache.dtype)
    applied["reshape_and_cache"] += 1


def attention(query, starts, lengths, tables):
    assert _is_vector(starts, torch.int32)
    assert _is_vector(lengths, torch.int32)
    assert (tables.dim(), tables.dtype, tables.stride(-1)) == (2, torch.int32, 1)
    assert len(starts) - 1 == len(lengths) <= len(tables)
    assert query.stride(-1) == 1
    applied["attention"] += 1


def install_for_rope():
    from vllm.model_executor.layers.rotary_embedding import RotaryEmbedding

    forward = RotaryEmbedding.forward

    def checked(rope, *given, **named):
        if torch.compiler.is_compiling():  # the rules read values
            return forward(rope, *given, **named)
        if type(rope).forward_cuda is RotaryEmbedding.forward_cuda:  # others have other kernels
            arguments = dict(zip(("positions", "query", "key"), given, strict=False)) | named
            rotary_embedding(rope, **{"key": None} | arguments)
        return forward(rope, *given, **named)

    RotaryEmbedding.forward = checked
