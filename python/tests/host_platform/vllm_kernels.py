"""The costly kernels of the Triton backend, of state layers and of greedy sampling in torch, and
those of MLA and experts. TERRACE_TRITON_ATTENTION=1 leaves the first ones to the interpreter."""

import itertools

import torch

from host_platform import cuda_rules

_FP8 = torch.float8_e4m3fn


def _write(key, value, key_cache, value_cache, slots, _dtype, k_scale, v_scale):  # noqa: PLR0917
    cuda_rules.reshape_and_cache(key, value, key_cache, slots)
    rows = (slots >= 0).nonzero()[:, 0]
    at = slots[rows] // key_cache.shape[1], slots[rows] % key_cache.shape[1]
    for cache, new, scale in ((key_cache, key, k_scale), (value_cache, value, v_scale)):
        if cache.element_size() == 1:
            cache.view(torch.uint8)[at] = (new[rows] / scale).to(_FP8).view(torch.uint8)
        else:
            cache[at] = new[rows]


def _read(cache, table, begin, end, scale):
    """The K or V of these tokens."""
    size, is_fp8 = cache.shape[1], cache.element_size() == 1
    cache = cache.view(torch.uint8) if is_fp8 else cache
    blocks = cache.index_select(0, table[begin // size : -(-end // size)])
    rows = blocks.flatten(0, 1)[begin % size :][: end - begin]
    return rows.view(_FP8).float() * scale.flatten()[0] if is_fp8 else rows


def _attend(*, q, k, v, out, cu_seqlens_q, seqused_k, window_size, block_table, **more):
    cuda_rules.attention(q, cu_seqlens_q, seqused_k, block_table)
    assert more["causal"] is True
    assert not any(more[name] for name in ("softcap", "alibi_slopes"))
    starts = cu_seqlens_q.tolist()
    requests = zip(block_table, starts, starts[1:], seqused_k.tolist(), strict=False)
    for table, begin, end, length in requests:
        if begin == end or length < end - begin:
            continue
        first, reach = length - (end - begin), window_size[0] if window_size[0] >= 0 else length
        keys = torch.arange(max(0, first - reach), length)
        back = torch.arange(first, length)[:, None] - keys
        rows = table, max(0, first - reach), length
        given = q[begin:end], _read(k, *rows, more["k_descale"]), _read(v, *rows, more["v_descale"])
        queries, *kv = (each.float().transpose(0, 1)[None] for each in given)
        mask = (back >= 0) & (back <= reach)
        if (sinks := more["sinks"]) is not None:  # one more key, with a fixed score and no value
            kv = [torch.nn.functional.pad(each, (0, 0, 0, 1)) for each in kv]
            scores = torch.where(mask, 0.0, -torch.inf).expand(len(sinks), -1, -1)
            mask = torch.cat([scores, sinks.float()[:, None, None].expand(-1, len(back), 1)], 2)
        out[begin:end] = torch.nn.functional.scaled_dot_product_attention(
            queries, *kv, attn_mask=mask, scale=more["softmax_scale"], enable_gqa=True
        )[0].transpose(0, 1)


def _convolve(x, weight, bias, *, conv_states, has_initial_state, cache_indices, **more):
    """The prefill of a layer with a short convolution. A state has its last inputs first."""
    assert more["activation"] in (None, "silu")
    ends, reach, out = more["query_start_loc"].tolist(), weight.shape[1] - 1, torch.empty_like(x)
    for i, (begin, end) in enumerate(itertools.pairwise(ends)):
        state = conv_states[cache_indices[i], :, :reach]
        inputs = torch.cat(
            [state if has_initial_state[i] else torch.zeros_like(state), x[:, begin:end]], 1
        )
        out[:, begin:end] = torch.conv1d(inputs[None], weight[:, None], bias, groups=len(x))[0]
        state.copy_(inputs[:, -reach:])
    return torch.nn.functional.silu(out) if more["activation"] else out


def _delta_rule(*, q, k, v, g, beta, initial_state, cu_seqlens, **more):
    """The prefill of a gated delta network. A state is [heads, size of V, size of K]."""
    assert not more["use_qk_l2norm_in_kernel"]
    q, k = (each[0].float().repeat_interleave(v.shape[2] // q.shape[2], 1) for each in (q, k))
    states, out = initial_state.float().clone(), torch.empty_like(v)
    for state, tokens in zip(states, itertools.pairwise(cu_seqlens.tolist()), strict=True):
        for i in range(*tokens):
            state.mul_(g[0, i].exp()[:, None, None])
            error = v[0, i, :, :, None] - state @ k[i, :, :, None]
            state.add_(beta[0, i, :, None, None] * error * k[i, :, None])
            out[0, i] = (state @ q[i, :, :, None])[..., 0] * q.shape[2] ** -0.5
    return out, states


def _experts(_method, layer, x, router_logits, *_, **__):
    """For models that send each token to all experts."""
    linear, out = torch.nn.functional.linear, torch.zeros_like(x)
    scores = router_logits.sigmoid() if layer.scoring_func == "sigmoid" else router_logits.exp()
    for i, share in enumerate((scores / scores.sum(1, keepdim=True)).T):
        if hasattr(layer, "w13_bias"):  # gpt-oss
            both = linear(x, layer.w13_weight[i], layer.w13_bias[i]).clamp(max=7)
            gate, up = both[:, ::2], both[:, 1::2].clamp(min=-7)
            inner, bias = gate * (1.702 * gate).sigmoid() * (up + 1), layer.w2_bias[i]
        else:
            gate, up = linear(x, layer.w13_weight[i]).chunk(2, 1)
            inner, bias = gate * gate.sigmoid() * up, None
        out += share[:, None] * linear(inner, layer.w2_weight[i], bias)
    return out


def install_for(model):
    """Those kernels that only some models have. `model`: vLLM's configuration of it."""
    if model.is_moe:
        from vllm.model_executor.layers.fused_moe import UnquantizedFusedMoEMethod

        UnquantizedFusedMoEMethod.is_monolithic = True
        UnquantizedFusedMoEMethod.apply_monolithic = _experts
    if hasattr(model.hf_text_config, "linear_num_key_heads"):
        from vllm.model_executor.layers.mamba.gdn import qwen_gdn_linear_attn as delta
        from vllm.third_party.flash_linear_attention.ops import fused_recurrent as decode

        decode.exp = lambda x: decode.tl.exp(x)  # noqa: PLW0108 (the interpreter replaces it later)
        delta.causal_conv1d_fn, delta.fla_chunk_gated_delta_rule = _convolve, _delta_rule


def install():
    from vllm.model_executor.layers.mamba import short_conv
    from vllm.v1.attention.backends import triton_attn
    from vllm.v1.worker.gpu.sample import logprob, sampler

    def sample(logits, rows, temperature, *more, **named):
        is_greedy = not temperature[rows].any()
        return logits.argmax(-1) if is_greedy else draw(logits, rows, temperature, *more, **named)

    cuda_rules.install_for_rope()
    short_conv.causal_conv1d_fn = _convolve
    draw, sampler.gumbel_sample = sampler.gumbel_sample, sample
    logprob.compute_token_logprobs = lambda logits, ids, *_, **__: (
        logits.float().log_softmax(-1).gather(1, ids.long())
    )
    triton_attn.triton_reshape_and_cache_flash, triton_attn.unified_attention = _write, _attend


def _write_latent(latent, rotated, cache, slots, *, scale, **_):
    rows = (slots >= 0).nonzero()[:, 0]
    at = slots[rows] // cache.shape[1], slots[rows] % cache.shape[1]
    new = torch.cat([latent[rows], rotated[rows]], -1)
    if cache.element_size() == 1:
        cache, new = cache.view(torch.uint8), (new / scale).to(_FP8).view(torch.uint8)
    cache[at] = new


def _gather_latent(*, src_cache, dst, block_table, cu_seq_lens, seq_starts, scale=None, **_):
    ends, firsts = cu_seq_lens.tolist(), seq_starts.tolist()
    for table, first, begin, end in zip(block_table, firsts, ends, ends[1:], strict=False):
        dst[begin:end] = _read(src_cache, table, first, first + end - begin, scale)


def _attend_latent(q, cache, _values, out, lse, tables, lengths, *more, k_scale, **_):  # noqa: PLR0917
    _, _, scale, _ = more
    for i, (table, length) in enumerate(zip(tables, lengths.tolist(), strict=False)):
        latent = _read(cache, table, 0, length, k_scale)[:, 0].float()
        scores = q[i].float() @ latent.T * scale
        out[i], lse[i] = scores.softmax(-1) @ latent[:, : out.shape[-1]], scores.logsumexp(-1)


def _merge(output, first, first_lse, second, second_lse, output_lse=None, *_, **__):  # noqa: PLR0917
    """Of the attention over two parts of the context. The logarithms are [heads, tokens]."""
    both = torch.logaddexp(first_lse, second_lse)
    shares = ((each - both).exp().T[..., None] for each in (first_lse, second_lse))
    output.copy_(
        sum((x * share).nan_to_num() for x, share in zip((first, second), shares, strict=True))
    )
    if output_lse is not None:
        output_lse.copy_(both)


def install_mla():
    from vllm import _custom_ops
    from vllm.v1.attention.backends.mla import triton_mla
    from vllm.v1.attention.backends.mla.prefill import cpu_sdpa, registry, selector
    from vllm.v1.attention.ops import triton_merge_attn_states

    _custom_ops.concat_and_cache_mla = _write_latent
    _custom_ops.gather_and_maybe_dequant_cache = _custom_ops.cp_gather_cache = _gather_latent
    triton_merge_attn_states.merge_attn_states = _merge
    triton_mla.decode_attention_fwd = _attend_latent
    prefill = cpu_sdpa.CPUSDPAMLAPrefillBackend
    selector._auto_select_mla_prefill_backend = lambda *_: prefill
    registry.MLAPrefillBackendEnum.get_class = lambda _: prefill  # until 0.31 without a selection
