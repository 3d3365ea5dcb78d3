"""Makes one of two nodes fail at a chosen moment of a request, and notes what it loaded."""

import mmap
import pathlib
import threading
import time

import terrace
from terrace.buffers import Held

UNDER_WAY_SECONDS = 0.15  # after which the workers have begun what the scheduler has sent
RING_FULL_SECONDS = 0.3  # far below the deadlines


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

    def __init__(self, engine, node, damages):
        self._node, self._damages = node, damages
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
        self._first_load_open = False
        if case is not None and case.moment == "before-lookup":
            self._strike()

    def choose_victim(self):
        """Takes an object on the node that the last load has needed. False: it has none."""
        load = self.last_load
        with terrace.Client(self._node.endpoint) as client:
            for store, blocks in ((s, b) for s in self._side._lookups.stores for b in load.blocks):
                if store.rule.group != blocks.group:
                    continue
                namespace = client.namespace(store.namespace.name, store.namespace.fingerprint)
                for name in load.subject.names(blocks.hashes, store.shards[-1]):
                    key = namespace.raw_keys([name])
                    if namespace.lookup(key, counted=False).wait().codes[0] == 0:
                        self._victim = store.namespace, key
                        self._victim_bytes = first_plane(namespace, key)
                        return True
        return False

    def end(self):
        """Repairs the node."""
        if self._thread is not None:
            self._thread.join()
        if self._case.fault == "kill":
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
        if work.loads:
            self.last_load = work.loads[0]
        if work.saves and self._case is not None and self._case.moment == "during-save":
            self._strike()

    def _reported(self, _result, output):
        reports = output.kv_connector_worker_meta.of_workers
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
        namespace, key = self._victim
        with terrace.Client(self._node.endpoint) as client:
            client.namespace(namespace.name, namespace.fingerprint).erase(key).wait()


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
