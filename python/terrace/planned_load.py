"""Loads the stored blocks of a prompt while the engine computes the others.

    with terrace.PlannedLoad(blocks, found, step_chunks=16) as load:
        while (step := load.poll()).kind != "done":    # once in each step of the engine
            if step.kind == "compute":
                compute_chunks(step.first, step.end)
    prefill_from(step.first)

client/planned_blocks.h describes it in full.
"""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from ctypes import c_void_p
from dataclasses import dataclass
from typing import NamedTuple

from terrace import _abi
from terrace._library import LIBRARY, check
from terrace.batching import count_keys
from terrace.blocks import Blocks, PackedBlocks, objects_of
from terrace.namespace import Estimate, Namespace, _milliseconds
from terrace.operation import Result

STEPS = ("wait", "compute", "project", "done")


class Step(NamedTuple):
    """What the engine does next. All chunks before `first` are ready, except for "project".

    "wait": nothing. "compute": the KV of the chunks [first, end). "project": their K and V from
    their layer inputs. "done": nothing is loading; it computes the prompt from chunk `first` on."""

    kind: str
    first: int
    end: int


@dataclass(frozen=True)
class StoredInputs:
    """The layer inputs of the same chunks, in a namespace of their own. Their pool may be a part
    of the chunks' own blocks."""

    blocks: Blocks
    found: Result | None  # of a lookup of their keys; None: only ask for LoadReport.inputs_pay
    tokens_per_second: float  # K and V of all layers from their inputs


@dataclass(frozen=True)
class LoadReport:
    loaded: int  # chunks
    from_inputs: int  # of the loaded ones, so many as layer inputs
    given_up: int  # chunks whose load was started and then cancelled or failed
    bytes: int
    seconds: float
    inputs_pay: bool  # the link is so slow that layer inputs pay, also if none is stored
    error: str  # the first one of a load; the engine has computed those chunks


class PlannedLoad:
    """One thread at a time. Client.poll() returns none of its operations."""

    def __init__(
        self,
        blocks: Blocks,
        found: Result,
        *,
        ready: int = 0,
        prompt_tokens: int = 0,
        step_chunks: int = 1,
        inputs: StoredInputs | None = None,
        stream: int = 0,
        deadline: float | None = None,
        other_groups: Sequence[Blocks] = (),
    ) -> None:
        """`blocks` has the chunks from the first token of the prompt on, and `found` is the result
        of their lookup. The engine has the first `ready` chunks, and computes `step_chunks` or more
        well at a time. `stream` and `deadline` are those of each Client.load_blocks(). The first
        poll() starts the loads. terrace.Error INVALID_ARGUMENT: the numbers do not match.
        `other_groups`: the same chunks in other KV cache groups or groups of heads."""
        self._load = c_void_p()
        self._report: LoadReport | None = None
        self._client = blocks.namespace.client  # must outlive the load
        request = _request(blocks.namespace, objects_of(blocks), found, prompt_tokens)
        request.ready, request.step_chunks = ready, step_chunks
        request.stream, request.deadline_ms = stream, _milliseconds(deadline)
        others = PackedBlocks(other_groups)
        request.other_groups, request.other_group_count = others.batches, len(other_groups)
        if inputs is not None:
            objects = objects_of(inputs.blocks)
            request.inputs = ctypes.pointer(objects)
            request.input_infos = inputs.found and _infos(inputs.found, objects)
            request.input_ns = inputs.blocks.namespace.id
            request.input_tokens_per_s = inputs.tokens_per_second
        check(self._client._call("planned_start", request, self._load))

    @staticmethod
    def estimate(
        namespace: Namespace,
        keys: bytes,
        found: Result,
        *,
        prompt_tokens: int = 0,
        other_bytes: float = 0,
    ) -> Estimate:
        """Only plans. No chunk from Estimate.load on is worth loading. Unlike in
        Namespace.estimate(), some chunks before it may be computed or missing."""
        objects = _abi.Objects(ctypes.sizeof(_abi.Objects), keys, count_keys(keys))
        plan = _abi.Plan(ctypes.sizeof(_abi.Plan))
        request = _request(namespace, objects, found, prompt_tokens)
        request.other_bytes = other_bytes
        check(namespace.client._call("planned_estimate", request, plan))
        return Estimate(plan.load, plan.time_ns / 1e9, plan.compute_ns / 1e9)

    def poll(self) -> Step:
        """The engine has done the last step. Returns the next one. Never waits for a node."""
        if not self._load:
            raise ValueError("the planned load is finished")
        self._client._check_process()
        step = _abi.Step()
        LIBRARY.terrace_planned_poll(self._load, step)
        return Step(STEPS[step.kind], step.first, step.end)

    def finish(self) -> LoadReport:
        """Cancels what is still loading. Afterwards the device does not write to the pool any more.
        Idempotent."""
        if self._report is None:
            self._client._check_process()
            load, self._load = self._load, c_void_p()
            done = _abi.PlannedReport(ctypes.sizeof(_abi.PlannedReport))
            LIBRARY.terrace_planned_finish(load, done)
            self._report = LoadReport(
                done.loaded, done.from_inputs, done.given_up, done.bytes, done.elapsed_ns / 1e9,
                bool(done.inputs_pay), LIBRARY.terrace_last_error().decode(errors="replace"),
            )  # fmt: skip
        return self._report

    def __enter__(self) -> PlannedLoad:
        return self

    def __exit__(self, *error: object) -> None:
        self.finish()

    def __del__(self) -> None:
        if self._load and self._client._handle:
            self.finish()


def _infos(found: Result, objects: _abi.Objects) -> bytes:
    if len(found.codes) != objects.count or not found.packed_infos:
        raise ValueError(f"a lookup's results of {len(found.codes)} keys for {objects.count} keys")
    return found.packed_infos


def _request(
    namespace: Namespace, objects: _abi.Objects, found: Result, prompt_tokens: int
) -> _abi.PlannedRequest:
    size, infos = ctypes.sizeof(_abi.PlannedRequest), _infos(found, objects)
    return _abi.PlannedRequest(size, ctypes.pointer(objects), infos, namespace.id, 0, prompt_tokens)
