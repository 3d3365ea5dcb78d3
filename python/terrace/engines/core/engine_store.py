"""Named objects of an engine in Terrace, with failures that are misses.

An engine must not notice a node that is dead, frozen, full or was never there. So once a store is
open, none of its calls raises, and only Batch.wait() blocks, for no longer than the deadline.
"""

from __future__ import annotations

import functools
import hashlib
import itertools
import json
import logging
from collections.abc import Callable, Container, Hashable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, TypeAlias

import terrace
from terrace import Operation, Place, Result, Status
from terrace._library import KEY_BYTES, KEYS_PER_REQUEST_MAX
from terrace.engines.core.batch import REFUSALS, Batch, Started
from terrace.engines.core.engine_client import EngineClient
from terrace.engines.core.identity.records import Identity, IdentityRecords
from terrace.engines.core.options import Options
from terrace.engines.core.prompts import Prompt, split_prompt

log = logging.getLogger("terrace")

_TEXT_MAX = 900  # bytes; a text of a fingerprint has at most 1024

Memory: TypeAlias = "memoryview | tuple[int, int]"  # or address and length


def warn_of_unknown_weights(why: object) -> None:
    log.warning(
        "Terrace cannot tell which weights this engine has: %s. Engines with other weights under "
        'the same name get wrong KV, unless their option "namespace" differs',
        why,
    )


def _is_ok(result: Result) -> list[bool]:
    return [not code for code in result.codes]


def _is_stored(result: Result) -> list[bool]:
    stored = {Status.OK, Status.ALREADY_EXISTS}
    return [code in stored for code in result.codes]


def _length(memory: Memory | list[Memory]) -> int:
    if isinstance(memory, tuple):
        return memory[1]
    return sum(map(_length, memory)) if isinstance(memory, list) else memory.nbytes


def _erase_all(namespace: terrace.Namespace) -> None:
    cursor = ""
    while True:
        page = namespace.list(cursor).wait().check()
        if page.entries:
            namespace.erase(b"".join(entry.key for entry in page.entries)).wait().check()
        cursor = page.cursor
        if not cursor:
            return


@dataclass(frozen=True)
class Contents:
    """What an engine keeps. Engines share objects if all of this is equal."""

    engine: str
    model: str
    # Everything else that decides the bytes: data type, layout, ranks.
    identity: Mapping[str, Any]
    # For the metrics of the nodes: the tokens of an object, and how many objects, for example one
    # for each rank, have the same tokens.
    tokens: int
    parts: int = 1


class EngineStore:
    """The objects of one engine."""

    _lookup_form = "exact"  # matters only in a coded namespace

    def __init__(
        self, contents: Contents, options: Options, former: Contents | None = None
    ) -> None:
        """Blocks for at most 4 s, or 10 s with RDMA. Raises as EngineClient, also for a refused
        namespace. A node that does not answer is no error. `former`: what an earlier
        Terrace called the same contents. The store only reads those."""
        self._options = options
        self.client = EngineClient(options, deadline=options.store_deadline)
        self.warn, self.uses_rdma = self.client.warn, self.client.uses_rdma
        try:
            self.namespace = self._open(contents)
        except BaseException:
            self.client.close()
            raise
        try:
            self._former = None if former is None else self._open(former)
        except terrace.Error as error:
            self._former = None
            log.warning("Terrace reads no KV of its earlier releases: %s", error)
        self._records: IdentityRecords | None = None
        self._coded: dict[Hashable, terrace.Namespace] = {}  # by part of a prompt; see CodedStore
        self.client.warn_if_no_node_answers()

    def _open(self, contents: Contents) -> terrace.Namespace:
        about = {**asdict(contents), "namespace": self._options.namespace}
        text = json.dumps(about, sort_keys=True, default=str)
        digest = hashlib.sha256(text.encode()).hexdigest()[:16]
        return self.client.namespace(
            f"{contents.engine}-{contents.model.rstrip('/').rsplit('/', 1)[-1][:64]}-{digest}",
            terrace.Fingerprint(
                model_id=contents.model,
                engine_layout=f"{digest} {text}"[:_TEXT_MAX],
                groups=contents.parts,
                tokens_per_chunk=contents.tokens,
            ),
        )

    def publish(self, engine: str, model: str, values: Mapping[str, Any]) -> None:
        """From now on logs the fields in which other engines of the model differ. The arguments are
        those of Identity.of()."""
        identity = Identity.of(engine, model, {**values, "namespace": self._options.namespace})
        self._records = IdentityRecords(self.client, identity, log)

    @property
    def reads_former(self) -> bool:
        return self._former is not None

    def register(self, memory: Memory) -> None:
        """RDMA moves only bytes of registered memory, which must stay until close(). No effect on
        other data paths. Blocks. terrace.Error: the network card refuses the memory."""
        self.client.register(memory)

    def find(self, names: Sequence[bytes], prompt: Prompt) -> Batch:
        """Looks up all objects of one request. Batch.lookup is for the request's loads and
        stores."""
        return self._find(names, prompt, self._namespace_of)

    def find_former(self, names: Sequence[bytes], prompt: Prompt) -> Batch:
        """The same under the former identity, if reads_former. The nodes do not count it."""
        former = self._former or self.namespace
        return self._find(names, replace(prompt, counted=False), lambda _: former)

    def _find(
        self,
        names: Sequence[bytes],
        prompt: Prompt,
        namespace_of: Callable[[Hashable], terrace.Namespace],
    ) -> Batch:
        batch = Batch(len(names))
        by_part: dict[Hashable, list[int]] = {}
        for i, part in enumerate(prompt.parts):
            by_part.setdefault(part, []).append(i)
        try:
            parts = [
                terrace.Part(
                    namespace_of(part),
                    namespace_of(part).raw_keys([names[i] for i in objects]),
                    prompt.trailing.get(part, 0),
                )
                for part, objects in by_part.items()
            ]
        except REFUSALS as error:
            batch.lose(range(len(names)), str(error))
            return batch

        def start(some: list[terrace.Part], _: Place | None) -> Started:
            lookup = self.client.lookup_prompt(
                some,
                prompt_tokens=prompt.tokens,
                seed=prompt.seed,
                tags=prompt.tags,
                deadline=self._options.find_deadline,
                counted=prompt.counted and batch.lookup is None,
                form=self._lookup_form,
            )
            batch.lookup = batch.lookup or lookup
            return [(lookup, _is_ok)]

        of_parts = list(by_part.values())
        for some in split_prompt(parts):
            asked = []
            for index, each in some.items():
                count = len(each.keys) // KEY_BYTES
                asked += of_parts[index][:count]
                batch.lose(of_parts[index][count:])
            batch.add(asked, functools.partial(start, list(some.values())))
        return batch

    def load(
        self,
        names: Sequence[bytes],
        into: Sequence[Memory | list[Memory]],
        *,
        exact: bool = False,
    ) -> Batch:
        """The memory of an absent object stays as it is. exact: an object longer than its memory is
        a miss, too; for engines whose identity does not decide the length."""
        return self._start(names, self._loader(self.namespace, into, exact))

    def load_with_former(
        self, names: Sequence[bytes], into: Sequence[Memory], former: Container[bytes]
    ) -> Batch:
        """As load(). `former`: the names that only find_former() has found."""
        batch = Batch(len(names))
        for namespace, wanted in ((self.namespace, False), (self._former, True)):
            own = [i for i, name in enumerate(names) if (name in former) == wanted]
            if namespace is not None:
                start = self._loader(namespace, [into[i] for i in own], False)
                batch.include(own, self._start([names[i] for i in own], start, None, namespace))
        return batch

    def _loader(
        self, namespace: terrace.Namespace, into: Sequence[Memory | list[Memory]], exact: bool
    ) -> Callable[[bytes, slice, Place | None], Started]:
        lengths = [_length(memory) for memory in into]

        def start(keys: bytes, part: slice, _: Place | None) -> Started:
            wanted = lengths[part]
            deadline = self._options.load_seconds(sum(wanted))
            started: Started = []
            if exact:  # first: if one of the two is refused, no operation may write to the memory
                lookup = namespace.lookup(keys, deadline=deadline, counted=False)
                started.append(
                    (lookup, lambda r: [i.bytes == n for i, n in zip(r.infos, wanted, strict=True)])
                )
            fetch = namespace.fetch(keys, into[part], deadline=deadline)
            return [*started, (fetch, _is_ok)]

        return start

    def store(
        self,
        names: Sequence[bytes],
        from_: Sequence[Memory | list[Memory]],
        lookups: Sequence[Operation | None],
        retention: terrace.Retention | None = None,
    ) -> Batch:
        """An object that is there already counts as stored. `lookups`: for each object, the
        Batch.lookup of its prompt. The object waits for it, and goes to the node that it names."""
        lengths = [_length(memory) for memory in from_]

        def start(keys: bytes, part: slice, place: Place | None) -> Started:
            deadline = self._options.store_seconds(sum(lengths[part]))
            put = self.namespace.put(
                keys, from_[part], names=names[part], deadline=deadline, retention=retention,
                place=place,
            )  # fmt: skip
            return [(put, _is_stored)]

        return self._start(names, start, lookups)

    def erase(self, names: Sequence[bytes]) -> Batch:
        return self._start(names, lambda keys, *_: [(self.namespace.erase(keys), _is_ok)])

    def clear(self) -> None:
        """Erases all objects, also those of other engines with equal contents. Blocks."""
        try:
            for namespace in filter(
                None, (self.namespace, self.namespace.runs, *self._coded.values())
            ):
                _erase_all(namespace)
        except terrace.Error as error:
            log.warning("Terrace: not all objects are erased: %s", error)

    def poll(self) -> None:
        """Takes results, for Batch.advance(). client.fileno() is readable when there are any."""
        self.client.poll()

    def close(self) -> None:
        """Returns when no memory is accessed any more. What is in flight fails."""
        self.client.close()
        if self._records is not None:
            self._records.close()

    def _namespace_of(self, part: Hashable) -> terrace.Namespace:
        return self._coded.get(part, self.namespace)

    def _start(
        self,
        names: Sequence[bytes],
        start: Callable[[bytes, slice, Place | None], Started],
        lookups: Sequence[Operation | None] | None = None,
        namespace: terrace.Namespace | None = None,
    ) -> Batch:
        def start_part(part: slice, place: Place | None) -> Started:
            return start((namespace or self.namespace).raw_keys(names[part]), part, place)

        batch, end = Batch(len(names)), 0
        for lookup, run in itertools.groupby(lookups or [None] * len(names)):
            begin, end = end, end + len(list(run))
            for first in range(begin, end, KEYS_PER_REQUEST_MAX):
                part = slice(first, min(first + KEYS_PER_REQUEST_MAX, end))
                batch.add(range(part.start, part.stop), functools.partial(start_part, part), lookup)
        return batch
