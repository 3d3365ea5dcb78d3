"""Lets SGLang run EAGLE on a CPU, with kernels in torch. A draft is a chain of one token."""

import copy

import torch


def slots_between(rows, table, begins, ends, out, _width):
    slots = torch.cat([table[row, a:b] for row, a, b in zip(rows, begins, ends, strict=True)])
    out[: len(slots)] = slots


def slots_of_drafts(rows, table, lengths, out, width, topk, steps):  # noqa: PLR0917
    slots_between(rows, table, lengths, lengths + topk * steps, out, width)


def put_slots(rows, table, begins, ends, slots, _width):
    parts = slots[: int((ends - begins).sum())].split((ends - begins).tolist())
    for row, begin, part in zip(rows, begins, parts, strict=True):
        table[row, begin : begin + len(part)] = part


def build_chain(_parents, _scores, lengths, _mask, positions, index, following, siblings, *_):
    places = torch.arange(index.shape[1])
    positions.copy_((lengths[:, None] + places).flatten())
    index.copy_(torch.arange(index.numel()).view_as(index))
    following.copy_(torch.where(places + 1 < len(places), places + 1, -1))
    siblings.fill_(-1)


def verify_chain(*, predicts, accept_index, accept_token_num, candidates, target_predict, **chain):
    for row, (drafted, right) in enumerate(zip(candidates, target_predict, strict=True)):
        accepted = int((drafted[1:] == right[:-1]).cumprod(0).sum())
        places = chain["retrive_index"][row, : accepted + 1]
        predicts[places] = right[: accepted + 1].to(predicts.dtype)
        accept_index[row, : accepted + 1] = places
        accept_token_num[row] = accepted


def last_accepted(tokens, lengths, out, stride):
    out.copy_(tokens.flatten()[torch.arange(len(lengths)) * stride + lengths - 1])


def _with_verification(attend):
    """torch_native then attends to a chain as to the next tokens of a prompt."""

    def attend_to_chain(backend, q, k, v, layer, batch, *more, **named):  # noqa: PLR0917
        if batch.forward_mode.is_target_verify():
            batch = copy.copy(batch)
            batch.extend_prefix_lens = batch.seq_lens
            batch.extend_seq_lens = torch.full_like(batch.seq_lens, batch.spec_info.draft_token_num)
            batch.seq_lens = batch.seq_lens + batch.extend_seq_lens
        return attend(backend, q, k, v, layer, batch, *more, **named)

    return attend_to_chain


def install():
    from sglang.kernels.ops.speculative import cache_locs, eagle, spec_tree
    from sglang.srt.layers.attention.torch_native_backend import TorchNativeAttnBackend as Native
    from sglang.srt.mem_cache import allocation
    from sglang.srt.mem_cache.memory_pool import MHATokenToKVPool
    from sglang.srt.speculative.draft_utils import DraftBackendFactory

    allocation.assign_req_to_token_pool_cpu = put_slots
    cache_locs.assign_extend_cache_locs_cpu = slots_between
    cache_locs.assign_draft_cache_locs_contiguous_cpu = slots_of_drafts
    spec_tree.sgl_build_tree_kernel_efficient_cpu = build_chain
    spec_tree.sgl_verify_tree_greedy_cpu = verify_chain
    eagle.fill_bonus_tokens_cpu = last_accepted
    MHATokenToKVPool._init_kv_copy_and_warmup = lambda _: None  # only trees move KV
    DraftBackendFactory.create_draft_extend_backend = lambda own: Native(own.draft_model_runner)
    Native.forward_extend = _with_verification(Native.forward_extend)
