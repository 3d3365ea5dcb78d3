"""Lets SGLang run state layers, MLA, windows, LoRA and DP attention on a CPU, in torch."""

import itertools

import torch
from torch.nn import functional

_CHUNK_TOKENS = 64  # SGLang takes its checkpoints from the states between such chunks


def _convolve(x, state, weight, bias, activation):
    """`x`: [channels, tokens]. Moves `state` on."""
    joined = torch.cat([state.to(x.dtype), x], 1)
    state.copy_(joined[:, -state.shape[1] :])
    out = functional.conv1d(joined, weight[:, None], bias, groups=len(x))
    return functional.silu(out) if activation else out


def convolve_prompts(x, weight, bias, *, conv_states, cache_indices, activation, **batch):
    conv_states[cache_indices[~batch["has_initial_state"]]] = 0
    parts = x.split(batch["query_start_loc"].diff().tolist(), 1)
    pairs = zip(parts, cache_indices.tolist(), strict=True)
    return torch.cat([_convolve(x, conv_states[i], weight, bias, activation) for x, i in pairs], 1)


def convolve_tokens(x, states, weight, bias, activation, *, conv_state_indices):
    pairs = zip(x[..., None], conv_state_indices.tolist(), strict=True)
    return torch.cat([_convolve(x, states[i], weight, bias, activation).T for x, i in pairs])


def gates(a_log, a, b, dt_bias):
    return (-a_log.exp() * functional.softplus(a + dt_bias))[None], b.sigmoid()[None]


def delta_rule(_kernel, q, k, v, g, beta, *, ssm_states, cache_indices, query_start_loc, **_):
    q, k = (functional.normalize(each[0], dim=-1)[..., None] for each in (q, k))
    out, before_chunks = torch.empty_like(v), []
    prompts = itertools.pairwise(query_start_loc.tolist())
    for slot, (begin, end) in zip(cache_indices.tolist(), prompts, strict=True):
        state = ssm_states[slot]  # [heads, value, key]
        for t in range(begin, end):
            if (t - begin) % _CHUNK_TOKENS == 0:
                before_chunks.append(state.clone())
            state *= g[0, t, :, None, None].exp()
            state += beta[0, t, :, None, None] * (v[0, t, ..., None] - state @ k[t]) * k[t].mT
            out[0, t] = (state @ q[t])[..., 0]
    return out * q.shape[-2] ** -0.5, None, torch.stack(before_chunks)[None]


def delta_rule_of_tokens(kernel, *inputs, **batch):
    q, k, v, a, b = inputs
    return delta_rule(kernel, q, k, v, *gates(batch["A_log"], a, b, batch["dt_bias"]), **batch)[0]


def copy_checkpoints(*given, **_):
    *states, slots, due, checkpoints = given[:5]
    for each in states:
        each[:, checkpoints[due]] = each[:, slots[due]]


def add_shared_expert(x, gate, shared, out):
    out += (x @ gate.flatten()).sigmoid()[:, None] * shared


def gated_norm(norm, x, z):
    return functional.rms_norm(x, x.shape[-1:], norm.weight, norm.eps) * functional.silu(z)


def _with_slots_of_windows(attend):
    """torch_native writes a window's pool by its own slots, but reads it by those of the full pool.
    The backends for GPUs translate both."""
    from sglang.srt.mem_cache.kv.alloc.id_space import IdSpaceKind

    def translating(backend, *given, **named):
        given = list(given)
        if named["sliding_window_size"] and backend.use_sliding_window_kv_pool:
            slots = backend.runner_ids.ids_in(IdSpaceKind.SLIDING_WINDOW, given[4].flatten().long())
            given[4] = slots.view_as(given[4])
        return attend(backend, *given, **named)

    return translating


class _TorchWithoutPinning:
    """Pinned memory needs the driver of a GPU."""

    def __getattr__(self, name):
        found = getattr(torch, name)
        if name not in ("tensor", "zeros", "ones", "empty"):
            return found
        return lambda *given, **named: found(*given, **named | {"pin_memory": False})


def install():
    from sglang.srt.arg_groups import mamba_hook, platform_hook
    from sglang.srt.layers.attention import hybrid_linear_attn_backend
    from sglang.srt.layers.attention.linear import gdn_backend
    from sglang.srt.layers.attention.linear.kernels.gdn_triton import TritonGDNKernel
    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend as Native
    from sglang.srt.layers.rotary_embedding.base import RotaryEmbedding
    from sglang.srt.lora import layers as lora_layers
    from sglang.srt.lora.backend import torch_backend
    from sglang.srt.models import deepseek_v2, lfm2, qwen2_moe, qwen3_next, registry  # noqa: F401

    for module in (lfm2, gdn_backend):
        module.causal_conv1d_fn, module.causal_conv1d_update = convolve_prompts, convolve_tokens
    gdn_backend.fused_gdn_gating = gates
    qwen2_moe.fused_gate_sigmoid_mul_add = add_shared_expert
    hybrid_linear_attn_backend.track_mamba_states_all_layers = copy_checkpoints
    TritonGDNKernel.extend, TritonGDNKernel.decode = delta_rule, delta_rule_of_tokens
    qwen3_next.RMSNormGated.forward = qwen3_next.FusedRMSNormGated.forward = gated_norm
    for name in ("_run_sdpa_forward_extend", "_run_sdpa_forward_decode"):
        setattr(Native, name, _with_slots_of_windows(getattr(Native, name)))
    Native.get_cpu_graph_seq_len_fill_value = lambda _: 1  # for the padding of DP attention
    rotate = RotaryEmbedding.forward_native  # an idle rank of DP attention has no tokens
    RotaryEmbedding.forward_native = lambda own, positions, q, k, *more, **named: (
        rotate(own, positions, q, k, *more, **named) if len(positions) else (q, k)
    )
    for module in (lora_layers, torch_backend):
        module.torch = _TorchWithoutPinning()
    # torch_native reads all keys from the cache, so it can only attend to the latents.
    absorbed = deepseek_v2.AttnForwardMethod.MLA
    deepseek_v2.DeepseekV2AttentionMLA.dispatch_attn_forward_method = lambda *_: absorbed
    mamba_hook._platform_supports_mamba_cache_extra_buffer = lambda: True  # as on a GPU
    platform_hook.is_host_cpu_arm64 = lambda: True  # on x86, 1.0.2 would choose kernels for AMX
