"""Real nodes with a controller, and an engine. The engine looks up with one client and loads with
another, as vLLM's scheduler and worker do."""

import contextlib
import ctypes
import hashlib
import json
import subprocess

import terrace
from several_nodes import each_key
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode

BLOCKS = 8  # of a conversation
BRANCHES_OF_SHARED = 8


class Cluster(contextlib.ExitStack):
    def __init__(self, *controller_options):
        super().__init__()
        self.controller = LocalNode(*controller_options, program="terrace-controller")
        self.callback(self.controller.kill)
        self.nodes = []

    def options(self, dram="8MiB", own_host=False):
        """Of the next node."""
        joins = ("--join", self.controller.endpoint, "--node-id", f"n{len(self.nodes)}")
        return "--dram-bytes", dram, f"--shm={str(own_host).lower()}", *joins

    def add(self, *options, dram="8MiB", own_host=False):
        return self.adopt(LocalNode(*self.options(dram, own_host), *options))

    def adopt(self, node):
        self.callback(node.kill)
        self.nodes.append(node)
        return node

    def first(self):
        return next(node for node in self.nodes if node.running)

    def client(self, **options):
        client = terrace.Client(self.first().endpoint, **{"node_patience": 10} | options)
        self.enter_context(client)
        running = sum(node.running for node in self.nodes)
        until(lambda: sum(node.up for node in client.nodes()) == running, "all nodes are up")
        return client

    def terrace(self, *arguments):
        command = [programs.path_of("terrace"), "--node", self.first().endpoint, "--json"]
        done = subprocess.run([*command, *arguments], capture_output=True, check=False)
        said = json.loads(done.stdout)
        assert said["ok"] == (done.returncode == 0) or "--list" in arguments
        return said


class Engine:
    """Each block has its key's digest again and again."""

    def __init__(self, cluster, block_bytes=12288, deadline=30, namespace="chat", **options):
        self.size, self.deadline, self.save_deadline = block_bytes, deadline, 30
        layers = [terrace.Layer.opaque(block_bytes // 16)]
        model = terrace.Fingerprint("any", tokens_per_chunk=16, layers=layers)
        rings = {"load_ring_bytes": 32 << 20, "save_ring_bytes": 32 << 20}
        self.scheduler = cluster.client(**options).namespace(namespace, model)
        self.worker = cluster.client(device="cpu", **rings, **options).namespace(namespace, model)
        self._memory = (ctypes.c_char * (BLOCKS * block_bytes))()
        plane = terrace.Plane(ctypes.addressof(self._memory), block_bytes, block_bytes, BLOCKS, 0)
        self.pool = terrace.Pool([plane])

    def block(self, key):
        return hashlib.sha256(key).digest() * (self.size // 32)

    def keys(self, chat):
        return self.worker.raw_keys([b"%d.%d" % (chat, i) for i in range(BLOCKS)])

    def look_up(self, chat):
        parts = [terrace.Part(self.scheduler, self.keys(chat))]
        return self.scheduler.client.lookup_prompt(parts, deadline=30).wait()

    def share(self, chat):
        """Looks up prompts that branch from its end, so that it counts as a shared prefix."""
        for branch in range(BRANCHES_OF_SHARED):
            keys = self.keys(chat) + self.worker.raw_keys([b"%d, branch %d" % (chat, branch)])
            parts = [terrace.Part(self.scheduler, keys)]
            self.scheduler.client.lookup_prompt(parts, deadline=30).wait()

    def home_of(self, chat):
        """The name of the node with most of its blocks. None: no node has the first one."""
        found = self.look_up(chat)
        names = {node.id: node.node_id for node in self.scheduler.client.nodes()}
        return None if found.codes[0] else names.get(int.from_bytes(found.place[8:16], "little"))

    def request(self, chat, store=True, retention=None, durability="memory"):
        """Returns the blocks of the hit."""
        packed, found, client = self.keys(chat), self.look_up(chat), self.worker.client
        right = b"".join(map(self.block, each_key(packed)))
        hit = [*map(bool, found.codes), True].index(True)
        if hit:
            ctypes.memset(self._memory, 0, len(right))
            blocks = terrace.Blocks(
                self.worker, self.pool, packed[: 32 * hit], range(hit), place=found.place
            )
            loaded = client.load_blocks([blocks], deadline=self.deadline).wait()
            hit = [*map(bool, loaded.codes), True].index(True)
            assert self._memory[: hit * self.size] == right[: hit * self.size]
        if store and hit < BLOCKS:
            self._memory.raw = right
            blocks = terrace.Blocks(
                self.worker, self.pool, packed[32 * hit :], range(hit, BLOCKS), place=found.place,
                parent=packed[32 * hit - 32 : 32 * hit] if hit else None, retention=retention,
            )  # fmt: skip
            client.save_blocks([blocks], durability=durability, deadline=self.save_deadline).wait()
        return hit

    def turn(self, chats, **options):
        return sum(self.request(chat, **options) for chat in chats) / (BLOCKS * len(chats))
