"""Checks at the start that the library moves the right bytes of this cache on this device."""

from __future__ import annotations

from collections.abc import Sequence

import torch

import terrace
from terrace._library import KEY_BYTES
from terrace.engines.core.features import Refusal

_BLOCKS = 4  # the source, the target, and a neighbour of each
_FROM, _TO = 1, 2


def check_copies(
    client: terrace.Client,
    namespace: terrace.Namespace,
    pool: terrace.Pool,
    tensors: Sequence[torch.Tensor],
    stream: int,
) -> None:
    """Sends a pattern from one block through gather, ring and scatter to another. torch writes and
    reads the blocks, so a wrong description of the pool shows too. Restores the blocks. Raises
    Refusal."""
    if tensors[0].shape[0] < _BLOCKS:
        raise Refusal(f"the KV cache has fewer than {_BLOCKS} blocks")
    blocks = [tensor[:_BLOCKS].view(torch.uint8) for tensor in tensors]
    before = [each.cpu().clone() for each in blocks]
    random = torch.Generator().manual_seed(1)
    patterns = [
        torch.randint(256, each.shape, dtype=torch.uint8, device="cpu", generator=random)
        for each in blocks
    ]
    try:
        for each, pattern in zip(blocks, patterns, strict=True):
            each.copy_(pattern)
        source = terrace.Blocks(namespace, pool, bytes(KEY_BYTES), [_FROM])
        client.copy_blocks(source, [_TO], stream=stream)
        for plane, (each, pattern) in enumerate(zip(blocks, patterns, strict=True)):
            pattern[_TO] = pattern[_FROM]
            if wrong := int((each.cpu() != pattern).sum()):
                raise Refusal(
                    f"the self-test on {client.device_name} found {wrong} wrong bytes in "
                    f"plane {plane} of the KV cache"
                )
    except terrace.Error as error:
        raise Refusal(f"the self-test failed: {error}") from error
    finally:
        for each, old in zip(blocks, before, strict=True):
            each.copy_(old)
