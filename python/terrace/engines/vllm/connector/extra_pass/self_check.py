"""Checks that the side pass computes what vLLM's own runner does, in the blocks of a trial.

A pass must first reproduce the trial's KV. Each further check makes the same KV in its own way, and
computes scattered rows over it. Their outputs show a wrong mask, slot, rotation or projection. All
checks raise Refusal.
"""

from __future__ import annotations

import contextlib

import torch

from terrace.engines.core.documents.repair import Seen
from terrace.engines.core.features import Refusal
from terrace.engines.vllm.connector.extra_pass.cache_reader import CacheReader
from terrace.engines.vllm.connector.extra_pass.device import Device
from terrace.engines.vllm.connector.extra_pass.placer import Placer
from terrace.engines.vllm.connector.extra_pass.reference import ReferenceKv
from terrace.engines.vllm.connector.metadata import Trial
from terrace.engines.vllm.internals.ranks import Ranks
from terrace.engines.vllm.internals.side_pass import SidePass

_FAR_POSITIONS = 64  # at which the fused kernel is compared with the model's RoPE
# Of an output's length. Rounding differs between batches, and grows over the layers.
_ERROR_MAX = {torch.float32: 1e-3}
_ERROR_MAX_16_BITS = 0.05
_ERROR_SHARE_MAX = 0.2  # of the error that a missing context causes
_READ_ERROR_MAX = 0.25  # of the values' length. A cache of 8 bits rounds them by up to an eighth


def _place_all(
    placer: Placer, kv: torch.Tensor, positions: torch.Tensor, slots: torch.Tensor
) -> None:
    for layer, planes in enumerate(kv):
        placer.place(layer, list(planes), positions, slots)


class SelfCheck:
    def __init__(self, side: SidePass, trial: Trial) -> None:
        """Directly after vLLM has computed the trial."""
        self._side, self._tokens = side, torch.tensor(trial.tokens)
        self.reference = ReferenceKv(side, trial.table)
        self._blocks = trial.table[::-1]  # so a pass must follow its own table
        count = min(side.block_tokens + 8, len(self._tokens), side.tokens_max)
        self._table, self._rows = torch.tensor(self._blocks), torch.arange(count)
        runs = [[1], [3, 4], [count // 2], [count - 2, count - 1]][-side.runs_max :]
        scattered = torch.tensor(sorted({row for run in runs for row in run}))
        self._scattered = scattered[side.run_numbers(scattered) < side.runs_max]
        self._slots = side.slots(self._table, self._rows)
        self._seen: list[Seen] = []
        self.token_seconds = 0.0  # after check_passes()

    def _erase(self) -> None:
        for layer in range(self._side.shape.layers):
            for block in self._blocks:
                self._side.cache(layer)[block].zero_()

    def _error(self) -> float:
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

    def check_passes(self, device: Device, ranks: Ranks) -> None:
        """Before the other checks."""
        side = self._side
        self._erase()
        self._expected = side.outputs(self._tokens, self._table, self._rows)
        self._erase()
        before, self._error_without_context = ranks.reductions, self._error()
        # Attention and the feed-forward network of each layer end in one.
        if ranks.count > 1 and ranks.reductions - before < 2 * side.shape.layers:
            raise Refusal("the ranks of this model exchange data in an unknown way")
        self._erase()
        began = device.event()
        for rows in torch.arange(len(self._tokens)).split(len(self._rows)):
            side.run(self._tokens, self._table, rows)
        ended = device.event()
        self.reference.compare(self._blocks, "in an extra forward pass")  # waits for the device
        self.token_seconds = began.elapsed_time(ended) / 1000 / len(self._tokens)
        self._compare("a prompt computed in parts")

    def checked_placer(self) -> Placer:
        def keep(seen: Seen) -> None:
            self._seen.append(seen._replace(k=seen.k.clone(), v=seen.v.clone()))

        self._side.run(self._tokens, self._table, self._rows, keep)
        side, positions = self._side, self._rows.to(self._side.device)
        if len({(seen.k.shape, seen.v.shape) for seen in self._seen}) > 1:
            raise Refusal("the model's layers have KV of different shapes")
        for seen in self._seen:
            if not torch.equal(side.rotated(seen.layer, seen.plain_k, positions), seen.k):
                raise Refusal(f"{side.names[seen.layer]} changes K after RoPE")
        kv = torch.stack([torch.stack([seen.plain_k, seen.v]) for seen in self._seen])
        placer = self._choose_placer(kv)
        self._erase()
        _place_all(placer, kv, positions, self._slots)
        self._compare("K rotated when it is loaded")
        return placer

    def checked_reader(self) -> CacheReader:
        """After checked_placer()."""
        side = self._side
        reader = CacheReader(side, self._blocks[0])
        blocks = side.on_device(self._table)
        for seen in self._seen:
            side.write(seen.layer, seen.k, seen.v, self._slots)
            for plane, written in enumerate((seen.k, seen.v)):
                got = reader.read(seen.layer, plane, blocks)[: len(written)]
                if (got - written).float().norm() > _READ_ERROR_MAX * written.float().norm():
                    raise Refusal(f"{side.names[seen.layer]} keeps K and V in an unknown order")
        return reader

    def _choose_placer(self, kv: torch.Tensor) -> Placer:
        """The fused kernel, if it rotates as the model does. Some models have a table that holds
        only for short prompts."""
        side, written = self._side, []
        plain = Placer(side)
        kv, slots = kv[:, :, :_FAR_POSITIONS], self._slots[:_FAR_POSITIONS]
        far = torch.linspace(0, side.positions_max - 1, len(slots)).long().to(side.device)
        with contextlib.suppress(AttributeError, ValueError):  # a RoPE module of another kind
            fused = Placer(side, self._blocks)
            for placer in (plain, fused):
                self._erase()
                _place_all(placer, kv, far, slots)
                written.append(
                    torch.stack([side.read(i, self._blocks).float() for i in range(len(kv))])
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
