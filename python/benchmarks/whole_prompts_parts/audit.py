"""Finds the stored bytes that no prefix reaches. It lists the node's objects, which is no use of
them, and does not ask the node what it believes."""

from __future__ import annotations

import collections
from collections.abc import Iterable, Sequence

import terrace

from whole_prompts_parts.engine import HEADER_BYTES, RUN_BLOCKS, SHARDS, Engine

_Object = tuple[str, bytes]  # its kind and its hash, on all shards


def _listed(namespace: terrace.Namespace) -> Iterable[tuple[bytes, int]]:
    cursor = ""
    while True:
        page = namespace.list(cursor).wait().check()
        yield from ((entry.key, entry.bytes + HEADER_BYTES) for entry in page.entries)
        if not (cursor := page.cursor):
            return


class Audit:
    def __init__(self, engine: Engine) -> None:
        self._engine, self._prompts = engine, list[Sequence[bytes]]()
        self._hashes: dict[bytes, bytes] = {}  # by key
        self._known: set[bytes] = set()
        self.stored_bytes = self.unreachable_bytes = 0  # of all listings together

    def add(self, prompt: Sequence[bytes]) -> None:
        self._prompts.append(prompt)
        new, engine = [each for each in prompt if each not in self._known], self._engine
        self._known.update(new)
        for group in filter(None, (engine.attention, engine.states)):
            keys = group.stored.keys_of_all_shards(new, b"") if new else b""
            for number in range(len(new) * SHARDS):
                self._hashes[keys[32 * number : 32 * number + 32]] = new[number // SHARDS]

    def list_node(self, running: Iterable[Sequence[bytes]]) -> None:
        """A prompt that is being computed has no checkpoint yet, and needs none."""
        blocks = self._engine.attention.stored.namespace
        kinds = {"block": blocks, "run": blocks.runs}
        if self._engine.states:
            kinds["state"] = self._engine.states.stored.namespace
        shards, sizes = collections.Counter[_Object](), collections.Counter[_Object]()
        for kind, namespace in kinds.items():
            assert namespace is not None
            for key, size in _listed(namespace):
                shards[kind, self._hashes[key]] += 1
                sizes[kind, self._hashes[key]] += size
        whole = {each for each, count in shards.items() if count == SHARDS}
        reached: set[_Object] = set()
        for prompt in self._prompts:
            reached.update(_reached(prompt, whole, "state" in kinds))
        for prompt in running:
            reached.update(_reached(prompt, whole, False))
        self.stored_bytes += sizes.total()
        self.unreachable_bytes += sum(size for each, size in sizes.items() if each not in reached)


def _reached(prompt: Sequence[bytes], whole: set[_Object], hybrid: bool) -> list[_Object]:
    objects, usable = list[_Object](), 0
    for block, name in enumerate(prompt):
        last = block - block % RUN_BLOCKS + RUN_BLOCKS - 1
        own = [("block", name), *([("run", prompt[last])] if last < len(prompt) else [])]
        if not (own := [each for each in own if each in whole]):
            break
        objects += own
        if ("state", name) in whole:
            objects.append(("state", name))
        if not hybrid or ("state", name) in whole:
            usable = len(objects)
    return objects[:usable]
