"""Many requests through a real vLLM: some are cancelled, the KV cache is too small for all of them,
and the node restarts meanwhile. No answer changes, and nothing leaks.

TERRACE_SOAK_REQUESTS=10000 makes it long; TERRACE_SOAK_SEED repeats a run."""

import ctypes
import gc
import os
import random
import sys
import time

import pytest
from support.metrics import scrape
from support.waiting import until
from vllm_checks import store
from vllm_engine import Engine, prompt, write_model  # before vllm: it sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")

REQUESTS = int(os.environ.get("TERRACE_SOAK_REQUESTS", "600"))
SEED = int(os.environ.get("TERRACE_SOAK_SEED", str(random.randrange(1 << 30))))
PROMPTS = 40
STEP_TOKENS = 128
MIB = 1 << 20
LEASES = "terrace_server_leases"


class MallocInfo(ctypes.Structure):
    _fields_ = (("counts", ctypes.c_size_t * 10),)  # struct mallinfo2


def allocated():
    """The bytes in use of malloc(), and the number of Python's objects. The resident memory would
    also have the holes between vLLM's tensors, which grow for thousands of requests."""
    gc.collect()
    mallinfo = ctypes.CDLL(None).mallinfo2
    mallinfo.restype = MallocInfo
    mapped, in_heaps = (mallinfo().counts[field] for field in (4, 7))
    return mapped + in_heaps, sys.getallocatedblocks()


class Load:
    """Keeps up to 24 requests in the engine, and compares their answers."""

    def __init__(self, engine, expected, dice):
        self.engine = engine.llm.llm_engine
        self.expected = expected
        self.dice = dice
        self.running = {}  # request -> number of its prompt
        self.next = self.checked = self.cancelled = self.cached = 0

    def run(self, requests):
        while self.next < requests or self.running:
            while self.next < requests and len(self.running) < 24:
                self.add()
            for output in self.engine.step():
                if output.finished:
                    self.check(output)
            if self.running and self.dice.random() < 0.02:
                self.cancel(self.dice.choice(list(self.running)))

    def add(self):
        from vllm import SamplingParams

        number = self.dice.randrange(PROMPTS)
        name = f"{self.next}"
        sampling = SamplingParams(
            temperature=0, max_tokens=8 + number % 5, ignore_eos=True, detokenize=False
        )
        self.engine.add_request(name, prompt(number, 100 + 11 * number), sampling)
        self.running[name] = number
        self.next += 1

    def cancel(self, name):
        self.engine.abort_request([name])
        del self.running[name]
        self.cancelled += 1

    def check(self, output):
        number = self.running.pop(output.request_id)
        assert output.outputs[0].finish_reason == "length"
        tokens = list(output.outputs[0].token_ids)
        assert tokens == self.expected[number][: len(tokens)]
        self.checked += 1
        self.cached += output.num_cached_tokens


def leases_of(node):
    """How many leases the node's clients hold."""
    return scrape(node.metrics_port, seconds=10).value(LEASES)


def until_no_lease(node):
    # A lease that is not released lasts for 10 s.
    until(lambda: leases_of(node) == 0, "the connector holds no lease", 2, pause=0.02)


def blocks_in_use(engine):
    scheduler = engine.llm.llm_engine.engine_core.engine_core.scheduler
    return scheduler, scheduler.kv_cache_manager.usage


def test_many_requests_with_cancels_preemptions_and_restarts(tmp_path, own_node):
    print(f"TERRACE_SOAK_SEED={SEED}")
    dice = random.Random(SEED)
    model = write_model(tmp_path)
    plain = Engine(model)
    prompts = [prompt(number, 100 + 11 * number) for number in range(PROMPTS)]
    expected = plain.answer(prompts, tokens=12).tokens
    plain.close()

    # 60 blocks: 24 requests do not fit, so vLLM preempts some of them.
    engine = Engine(
        model,
        {"endpoints": own_node.endpoint},
        kv_cache_memory_bytes=60 * 65536,
        max_num_seqs=24,
        max_num_batched_tokens=STEP_TOKENS,
    )
    # vLLM keeps memory for each size of a step that it has seen.
    for tokens in range(1, STEP_TOKENS + 1):
        engine.answer([prompt(1000 + tokens, tokens)], tokens=1)
    load = Load(engine, expected, dice)
    for part in (1, 2, 3, 4):
        load.run(REQUESTS * part // 4)
        until_no_lease(own_node)  # each request has given back its own
        if part == 2:  # until here, vLLM itself allocates
            bytes_before, objects_before = allocated()
        own_node.restart()
    # The last results are taken in the engine's next steps.
    time.sleep(0.5)
    store(engine, [prompt(0, 40)], tokens=2, keep_cache=True)

    scheduler, usage = blocks_in_use(engine)
    worker = __import__("vllm").distributed.kv_transfer.get_kv_transfer_group()._worker
    assert load.checked + load.cancelled == REQUESTS
    assert load.cancelled > 0
    assert load.cached > 0
    assert usage == 0, "vLLM holds blocks"
    assert not scheduler.connector._scheduler._states
    assert not worker.loads._waiting
    assert worker.loads._bytes == 0
    assert len(worker._caches.client._operations) <= 1  # the save of the last answer
    bytes_after, objects_after = allocated()
    print(f"grew by {bytes_after - bytes_before} bytes, {objects_after - objects_before} objects")
    assert bytes_after < bytes_before + 4 * MIB
    assert objects_after < objects_before + 2000
    print(
        f"{load.checked} answers, {load.cancelled} cancelled, {load.cached} tokens loaded or cached"
    )
    print({name: round(value) for name, value in engine.counters().items()})
    engine.close()


def test_a_request_that_is_cancelled_during_its_lookup_leaves_no_lease(tmp_path, own_node):
    engine = Engine(write_model(tmp_path), {"endpoints": own_node.endpoint})
    assert any(store(engine, [prompt(0)], tokens=1).cached[0] for _ in range(100))
    own_node.freeze()
    engine.run_some([prompt(0)], steps=10)
    own_node.thaw()
    assert any(store(engine, [prompt(0)], tokens=1).cached[0] for _ in range(100))
    until_no_lease(own_node)
    engine.close()
