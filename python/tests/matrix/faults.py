"""Makes one of two nodes fail at a chosen moment of a request, and notes what it loaded."""

import itertools
import mmap
import pathlib
import threading
import time

import terrace
from several_nodes import alone, each_key
from terrace.buffers import Held
from terrace.engines.vllm.connector.metadata import DocumentWork

UNDER_WAY_SECONDS = 0.15  # after which the workers have begun what the scheduler has sent
RING_FULL_SECONDS = 0.3  # far below the deadlines
DTYPE_BYTES = {"int8": 1, "f16": 2, "f32": 4}  # of Layer.opaque()
STORED = (terrace.Status.OK, terrace.Status.ALREADY_EXISTS)


def wrap(owner, name, after):
    method = getattr(owner, name)

    def wrapper(*arguments):
        result = method(*arguments)
        after(result, *arguments)
        return result

    setattr(owner, name, wrapper)


class Saboteur:
    """Runs in the scheduler's process. For a fault during a transfer the node is frozen first. So
    the other node's part of the transfer arrives, and this node's part is in flight."""

    def __init__(self, engine, node, healthy, damages):
        self._node, self._healthy, self._damages = node, healthy, damages
        connector = engine.scheduler.connector
        self._side = connector._scheduler
        self.arm(None, None)
        wrap(connector, "update_state_after_alloc", self._allocated)
        wrap(connector, "build_connector_meta", self._planned)
        wrap(connector, "update_connector_output", self._reported)

    def arm(self, case, prompt):
        """Watches the request with this prompt from now on."""
        self._case, self._prompt, self._request = case, prompt, None
        self._thread = None
        self.struck = False
        self.offered = None  # tokens that the request got from the connector at first
        self.failed = False  # its first load
        self.by_layer = False  # that load
        self._first_load_open = False
        if case is not None and case.moment == "before-lookup":
            self._strike()

    def spread(self):
        """Puts every second object of the last load on each node, as after a change of the nodes.
        The failing node has the last one, so it gets the new blocks too. It also has the last run
        with all single blocks behind it, because a lookup takes that node's answer as final. Takes
        one of its objects as the victim."""
        self._victim = None
        for namespace, objects in self._last_objects():
            number = sum(is_run for is_run, _, _ in objects) or len(objects)
            coded = namespace.planes is not None
            for runs, some in itertools.groupby(objects, lambda each: each[0]):
                with (
                    alone(self._node, namespace, runs) as failing,
                    alone(self._healthy, namespace, runs) as other,
                ):
                    for _, key, names in some:
                        number = max(0, number - 1)
                        ends = (failing, other) if number % 2 else (other, failing)
                        move(key, names, *ends, coded)
                        if self._victim is None and number % 2 == 0:
                            victim = terrace.cold_keys(key) if coded else key
                            self._victim = namespace, runs, victim
                            self._victim_bytes = first_plane(failing, victim)

    def _last_objects(self):
        """For each group and rank of the last load: the namespace, and of each object whether it is
        a run, its key, and a list with its name."""
        load = self.last_load
        if isinstance(load, DocumentWork):
            for namespace, shard in reversed(self._side.documents._searcher.finders[0]._shards):
                keys = b"".join(namespace.keys(each.in_path, shard) for each in load.fill.sources)
                yield namespace, [(False, key, None) for key in each_key(keys)]
            return
        assert any(any(blocks.run_blocks) for blocks in load.blocks), "the load has no run"
        for group, blocks in itertools.product(self._side._service.groups, load.blocks):
            for suffix in reversed(group.shards) if group.rule.group == blocks.group else ():
                names = [each + load.salt.digest + suffix for each in blocks.hashes.unpack()]
                objects = [
                    (count > 0, group.namespace.raw_keys([name]), [name])
                    for name, count in zip(names, blocks.run_blocks, strict=True)
                ]
                yield group.namespace, objects

    def end(self):
        """Repairs the node."""
        if self._thread is not None:
            self._thread.join()
        if self._case.fault == "kill" and self.struck:
            self._node.start()
        self._node.thaw()
        if self._case.fault == "lost":
            self._erase()
        self._case = None

    def _allocated(self, _result, request, _blocks, tokens):
        if self.offered is not None or request.prompt_token_ids != self._prompt:
            return
        self.offered, self._request, self._first_load_open = tokens, request.request_id, tokens > 0
        if self._case is not None and self._case.moment.endswith("-load"):
            self._strike()

    def _planned(self, work, _output):
        if work.loads or work.documents:
            self.last_load = (work.loads or work.documents)[0]
        self.by_layer |= any(load.by_layer for load in work.loads if load.request == self._request)
        if work.saves and self._case is not None and self._case.moment == "during-save":
            self._strike()

    def _reported(self, _result, output):
        messages = output.kv_connector_worker_meta
        reports = [each.loads for each in (messages.of_workers if messages else ()) if each.loads]
        # A worker saves documents when their request may run.
        has_outcomes = any(report.outcomes for report in reports)
        if has_outcomes and self._case is not None and self._case.moment == "during-save":
            self._strike()
        if self._first_load_open:
            self.failed |= any(self._request in report.failed for report in reports)
            self._first_load_open = self._request not in (output.finished_recving or ())

    def _strike(self):
        if self.struck:
            return
        self.struck = True
        fault, during = self._case.fault, self._case.moment.startswith("during")
        if fault == "lost" and not (self._damages and self._case.moment != "before-lookup"):
            self._erase()  # a frozen node could not do it
        if during or fault in ("stall", "full-ring"):
            self._node.freeze()
        if during or fault == "full-ring":
            self._thread = threading.Thread(target=self._finish, args=(fault, UNDER_WAY_SECONDS))
            self._thread.start()
        else:
            self._finish(fault, 0)

    def _finish(self, fault, seconds):
        time.sleep(RING_FULL_SECONDS if fault == "full-ring" else seconds)
        if fault == "kill":
            self._node.kill()
        elif fault != "stall":
            if fault == "lost" and self._damages and self._case.moment != "before-lookup":
                flip_a_bit(self._node, self._victim_bytes)
            self._node.thaw()

    def _erase(self):
        namespace, runs, key = self._victim
        with alone(self._node, namespace, runs) as there:
            there.erase(key).wait()


def move(key, names, from_, to, coded):
    """Moves an object between two nodes, if the first one has it."""
    if from_.lookup(key, counted=False).wait().check().codes[0] != 0:
        return
    if coded:
        for part in (key, terrace.cold_keys(key)):
            memory = bytearray(from_.lookup(part, counted=False).wait().infos[0].bytes)
            from_.fetch(part, [memory]).wait().check()
            assert to.put(part, [memory]).wait().codes[0] in STORED
            from_.erase(part).wait().check()
        return
    shape = from_.fingerprint
    layers = [*shape.layers, *[terrace.Layer.opaque(4)] * isinstance(from_, terrace.Documents)]
    memory, planes = [], []
    for number, layer in enumerate(layers):
        size = shape.tokens_per_chunk * layer.kv_heads * layer.head_dim * DTYPE_BYTES[layer.dtype]
        for v in (False,) if layer.attention == "mla" else (False, True):
            memory.append(bytearray(size))
            address, _ = Held().address_of(memory[-1], writable=True)
            planes.append(terrace.Plane(address, size, size, 1, number, v))
    pool = terrace.Pool(planes)
    from_.fetch_blocks(key, pool, [0]).wait().check()
    assert to.put_blocks(key, pool, [0], names=names).wait().codes[0] in STORED
    from_.erase(key).wait().check()


def first_plane(namespace, key):
    """Bytes from the beginning of an object, which no other object has."""
    into = bytearray(4096)  # more than one token of MLA, which many objects begin with
    namespace.fetch(key, [Held().address_of(into, writable=True)]).wait().check()
    return bytes(into)


def flip_a_bit(node, known):
    """In every place of the node's DRAM that has these bytes."""
    flipped = 0
    for path in pathlib.Path(f"/proc/{node.pid()}/fd").iterdir():
        if "memfd:terrace" not in str(path.readlink()):
            continue
        with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
            while (at := memory.find(known, 0)) >= 0:
                memory[at + 100] ^= 1
                flipped += 1
    assert flipped, "the object is not in the node's DRAM"
