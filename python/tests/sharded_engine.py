"""An engine without a model, which calls the client as vLLM's connector does: with runs in eight
shards, a counted lookup, and one save in each step. It checks each byte that it loads."""

from __future__ import annotations

import contextlib
import ctypes
import hashlib
from collections.abc import Sequence
from typing import Any

import terrace

SHARDS = 8
RUN_TOKENS = 256
_RUN_BLOCKS = 2
_STEP_BYTES = 32 << 20  # of one save
_DEADLINE_SECONDS = 60
_RING_BYTES = 64 << 20

Prompt = Sequence[bytes]  # the names of its runs


def prompt_of(name: object, runs: int) -> list[bytes]:
    """A longer prompt of the same name continues a shorter one."""
    return [f"{name}/{run}".encode() for run in range(runs)]


class WrongBytesError(AssertionError):
    """A load has delivered other bytes than were saved."""


class ShardedEngine(contextlib.ExitStack):
    def __init__(self, endpoint: str, object_bytes: int, runs_max: int) -> None:
        """`object_bytes`: of a run in one shard. `runs_max`: that its memory holds."""
        super().__init__()
        rings = {"load_ring_bytes": _RING_BYTES, "save_ring_bytes": _RING_BYTES}
        self.client = self.enter_context(
            terrace.Client(endpoint, device="cpu", deadline=_DEADLINE_SECONDS, **rings)
        )
        self._object_bytes = object_bytes
        layers = [terrace.Layer.opaque(object_bytes // RUN_TOKENS)]
        model = terrace.Fingerprint(
            "any", tokens_per_chunk=RUN_TOKENS // _RUN_BLOCKS, layers=layers
        )
        namespace = self.client.namespace(f"blocks-{object_bytes}", model)
        namespace.open_runs(_RUN_BLOCKS)
        self._memory = [bytearray(b"\1" * (runs_max * object_bytes)) for _ in range(SHARDS)]
        pools = map(self._pool_of, self._memory)
        self._shards = terrace.Shards(
            [terrace.Shard(namespace, bytes([shard]), pool) for shard, pool in enumerate(pools)]
        )

    def _pool_of(self, memory: bytearray) -> terrace.Pool:
        address = ctypes.addressof(ctypes.c_char.from_buffer(memory))
        size = self._object_bytes // _RUN_BLOCKS
        return terrace.Pool([terrace.Plane(address, size, size, len(memory) // size, 0)])

    def _bytes_of(self, prompt: Prompt, shard: int) -> bytes:
        digests = (hashlib.sha256(b"%d %s" % (shard, run)).digest() for run in prompt)
        return b"".join(digest * (self._object_bytes // len(digest)) for digest in digests)

    def _blocks(self, prompt: Prompt, first_run: int, **more: Any) -> terrace.NamedBlocks:
        ids = range(first_run * _RUN_BLOCKS, (first_run + len(prompt)) * _RUN_BLOCKS)
        sizes = [_RUN_BLOCKS] * len(prompt)
        return terrace.NamedBlocks(self._shards, terrace.Names.of(prompt), sizes, ids, **more)

    def stored_runs(self, prompt: Prompt, *, counted: bool = False) -> int:
        """Of the prompt's longest stored prefix."""
        names = terrace.Names.of([name for run in prompt for name in (run + b"-", run)])
        parts = [terrace.NamedPart(self._shards, names)]
        tokens = len(prompt) * RUN_TOKENS + 1
        found = self.client.lookup_named(parts, prompt_tokens=tokens, counted=counted).wait()
        return [*map(bool, found.check().codes[1::_RUN_BLOCKS]), True].index(True)

    def start_load(self, prompt: Prompt, first_run: int = 0) -> terrace.Operation:
        """`first_run`: the place in the engine's memory."""
        return self.client.load_named([self._blocks(prompt, first_run)], deadline=_DEADLINE_SECONDS)

    def check_load(self, load: terrace.Operation, prompt: Prompt, first_run: int = 0) -> int:
        """Waits, and returns the runs of the loaded prefix. Raises WrongBytesError."""
        runs = [*map(bool, load.wait().codes), True].index(True) // _RUN_BLOCKS
        for shard, memory in enumerate(self._memory):
            if not memory.startswith(
                self._bytes_of(prompt[:runs], shard), first_run * self._object_bytes
            ):
                raise WrongBytesError(f"shard {shard} of the prompt {prompt[0]!r}")
        return runs

    def load(self, prompt: Prompt) -> int:
        """Returns the runs of the hit. Raises WrongBytesError."""
        hit = prompt[: self.stored_runs(prompt, counted=True)]
        return self.check_load(self.start_load(hit), hit) if hit else 0

    def save(
        self, prompt: Prompt, begin: int = 0, *, durability: str = "memory", session: str = ""
    ) -> bool:
        """The runs from `begin` on. Returns whether the node has taken all."""
        codes: list[int] = []
        retention = terrace.Retention(session=session) if session else None
        step_runs = _STEP_BYTES // (SHARDS * self._object_bytes)
        for first in range(begin, len(prompt), step_runs):
            step = prompt[first : first + step_runs]
            for shard, memory in enumerate(self._memory):
                memory[: len(step) * self._object_bytes] = self._bytes_of(step, shard)
            parent = prompt[first - 1] if first else None
            batch = self._blocks(step, 0, parent=parent, retention=retention)
            codes += self.client.save_named([batch], durability=durability).wait().codes
        return set(codes) <= {terrace.Status.OK, terrace.Status.ALREADY_EXISTS}

    def serve(self, prompt: Prompt, session: str = "") -> int:
        """Loads the hit, saves the rest, and returns the runs of the hit."""
        hit = self.load(prompt)
        self.save(prompt, hit, session=session)
        return hit
