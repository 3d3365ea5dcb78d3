"""Checks at the start that the side pass computes what the model's ordinary pass does.

The ordinary pass computes a short prompt as one request, without hooks. Each check then makes the
same KV in other blocks in its own way, and computes scattered rows over it. Their outputs show a
wrong mask, slot, rotation or projection. All checks raise Refusal.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Sequence

import torch

from terrace.engines.documents.repair import Seen
from terrace.engines.features import Refusal
from terrace.engines.vllm_connector.side.device import Device
from terrace.engines.vllm_connector.side.placer import Placer
from terrace.engines.vllm_internals.side_pass import SidePass

_BLOCKS = 5  # with one KV cache group; the first is vLLM's placeholder
_FAR_POSITIONS = 64  # at which the fused kernel is compared with the model's RoPE
# Of an output's length. Rounding differs between batches, and grows over the layers.
_ERROR_MAX = {torch.float32: 1e-3}
_ERROR_MAX_16_BITS = 0.05
_ERROR_SHARE_MAX = 0.2  # of the error that a missing context causes


@contextlib.contextmanager
def borrowed_blocks(groups: Sequence[Sequence[torch.Tensor]]) -> Iterator[list[torch.Tensor]]:
    """The bytes of the first blocks of each plane, which get their contents back. KV cache groups
    share their memory, so each needs other blocks."""
    count = 1 + (_BLOCKS - 1) * len(groups)
    if groups[0][0].shape[0] < count:
        raise Refusal(f"the KV cache has fewer than {count} blocks")
    blocks = [tensor[:count].view(torch.uint8) for tensors in groups for tensor in tensors]
    before = [each.clone() for each in blocks]
    try:
        yield blocks
    finally:
        for each, old in zip(blocks, before, strict=True):
            each.copy_(old)


class SelfCheck:
    def __init__(self, side: SidePass, blocks: list[torch.Tensor]) -> None:
        """Runs the ordinary pass. `blocks`: of borrowed_blocks()."""
        self._side, self._blocks = side, blocks
        size, groups = min(side.group_tokens), len(side.group_tokens)
        count = min(size + 8, 2 * size, side.tokens_max, side.positions_max)
        random = torch.Generator().manual_seed(1)
        self._tokens = torch.randint(side.vocabulary, (count + 1,), generator=random, device="cpu")
        self._rows = torch.arange(count)
        runs = [[1], [3, 4], [count // 2], [count - 2, count - 1]][-side.runs_max :]
        self._scattered = torch.tensor(sorted({row for run in runs for row in run}))
        ordinary, second = torch.arange(1, 1 + 4 * groups).view(2, groups, 2)
        self._table = second.flip(1)
        self._slots = side.slots(self._table, self._rows)
        self._erase()
        side.use_adapter(None, count)
        self._expected = side.outputs(self._tokens, ordinary, self._rows)
        self._misplaced = any(
            each[second].any() or not each[ordinary[:, 0]].any() for each in blocks
        )
        self._erase()
        self._error_without_context = self._error()
        self._seen: list[Seen] = []
        self.token_seconds = 0.0  # after check_passes()

    def _erase(self) -> None:
        for each in self._blocks:
            each.zero_()

    def _error(self) -> float:
        self._side.use_adapter(None, len(self._scattered))
        got = self._side.outputs(self._tokens, self._table, self._scattered)
        expected = self._expected[self._scattered]
        return float(((got - expected).norm(dim=1) / expected.norm(dim=1)).mean())

    def _compare(self, what: str) -> None:
        error, limit = self._error(), _ERROR_MAX.get(self._side.cache(0).dtype, _ERROR_MAX_16_BITS)
        limit = min(limit, _ERROR_SHARE_MAX * self._error_without_context)
        if not error < limit:
            raise Refusal(
                f"with {what}, the model's outputs differ by {error:.2g} of their length; "
                f"at most {limit:.2g}"
            )

    def check_passes(self, device: Device) -> None:
        self._erase()
        began = device.event()
        for rows in self._rows.tensor_split(2):
            self._side.use_adapter(None, len(rows))
            self._side.run(self._tokens, self._table, rows)
        ended = device.event()
        self._compare("a prompt computed in parts")  # waits for the device
        self.token_seconds = began.elapsed_time(ended) / 1000 / len(self._rows)
        if self._misplaced:
            raise Refusal("the model writes its KV to other blocks than those of the table")

    def observe(self) -> None:
        """One more pass, for checked_placer()."""

        def keep(seen: Seen) -> None:
            self._seen.append(seen._replace(k=seen.k.clone(), v=seen.v.clone()))

        self._side.run(self._tokens, self._table, self._rows, keep)

    def checked_placer(self) -> Placer:
        side, positions = self._side, self._rows.to(self._side.device)
        if len({(seen.k.shape, seen.v.shape) for seen in self._seen}) > 1:
            raise Refusal("the model's layers have KV of different shapes")
        for seen in self._seen:
            if not torch.equal(side.rotated(seen.layer, seen.plain_k, positions), seen.k):
                raise Refusal(f"{side.names[seen.layer]} changes K after RoPE")
        kv = torch.stack([torch.stack([seen.plain_k, seen.v]) for seen in self._seen])
        placer = self._choose_placer(kv)
        self._erase()
        placer.place(kv, positions, self._slots)
        return placer

    def check_placed(self) -> None:
        """After checked_placer() has succeeded on all ranks."""
        self._compare("K rotated when it is loaded")

    def _choose_placer(self, kv: torch.Tensor) -> Placer:
        """The fused kernel, if it rotates as the model does. Some models have a table that holds
        only for short prompts."""
        side, written = self._side, []
        plain = Placer(side, fused=False)
        kv, slots = kv[:, :, :_FAR_POSITIONS], self._slots[:_FAR_POSITIONS]
        far = torch.linspace(0, side.positions_max - 1, len(slots)).long().to(side.device)
        with contextlib.suppress(AttributeError, ValueError):  # a RoPE module of another kind
            fused = Placer(side, fused=True)
            for placer in (plain, fused):
                self._erase()
                placer.place(kv, far, slots)
                written.append(
                    torch.stack([side.cache(i)[:_BLOCKS].float() for i in range(len(kv))])
                )
            rounding = 4 * torch.finfo(side.shape.dtype).eps * float(kv.abs().max())
            if (written[0] - written[1]).abs().max() <= rounding:
                return fused
        return plain

    def check_projection(self) -> None:
        inputs: list[torch.Tensor] = []
        with self._side.watching_inputs(lambda _, each: inputs.append(each.clone())):
            self._side.run(self._tokens, self._table, self._rows)
        if {each.shape[1:] for each in inputs} != {(self._side.width,)}:
            raise Refusal("the layers have inputs of another width than the model says")
        self._erase()
        positions = self._rows.to(self._side.device)
        for layer, each in enumerate(inputs):
            self._side.project(layer, each, positions, self._slots)
        self._compare("K and V computed from layer inputs")
