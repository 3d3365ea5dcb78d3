"""Everything together: default connector options, a full node with DRAM and NVMe that dies or
freezes during loads, and conversations that fork, are cancelled and are preempted. The oracle is
the same engine without a connector. TERRACE_SEED chooses other traffic."""

import collections
import itertools
import os
import random
import time
from dataclasses import dataclass

import pytest
import vllm_engine  # noqa: F401 (sets the environment)

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import terrace
from families.engines import FamilyEngine
from families.models import write_family
from matrix.engine import HANG_SECONDS, Said
from oracle_cache import remembered
from support.metrics import scrape
from support.waiting import until
from terrace.local_node import LocalNode
from vllm_checks import PATIENT, before_next_load, worker_side
from vllm_models import write_state_model
from vllm_reuse import random_tokens, sampling

FP8 = {"kv_cache_dtype": "fp8"}
NGRAM = {"method": "ngram", "num_speculative_tokens": 3, "prompt_lookup_max": 2}
# The family, its sizes, vLLM's arguments, the blocks of the KV cache, and the node's MiB of DRAM.
SETUPS = {"windows-fp8": ("gpt-oss", {"head_dim": 128, "sliding_window": 128}, FP8, 200, 8)}
if os.environ.get("TERRACE_LONG_RUN"):
    SETUPS |= {
        "mla-fp8": ("DeepSeek V3", {}, FP8, 150, 4),
        "dense-drafts": ("Qwen3", {"head_dim": 128}, {"speculative_config": NGRAM}, 150, 16),
        "state-fp8": (None, {}, FP8 | {"block_size": 128, "prefix_match_unit": 32}, 36, 4),
    }
SEED = os.environ.get("TERRACE_SEED", "1")
CONVERSATIONS, TURNS, ROUNDS_MAX = 8, 3, 6
STOPS = list(range(3, 250, 60))


@dataclass(eq=False)
class Turn:
    follows: "Turn | None"
    prompt: list
    tokens_max: int
    right: Said | None = None

    def send(self, engine, name):
        how = sampling(max_tokens=self.tokens_max, logprobs=0, stop_token_ids=STOPS)
        engine.llm.llm_engine.add_request(name, {"prompt_token_ids": self.prompt}, how)

    def check(self, said, slack):
        """Rounding may choose another token, and so another end."""
        count = min(len(said.tokens), len(self.right.tokens))
        got, right = (Said(s.tokens[:count], s.numbers[:count], 0) for s in (said, self.right))
        assert not got.differs(right, slack, may_fork=True), (SEED, said, self.right)
        assert got.tokens != right.tokens or said.tokens == self.right.tokens


def step(engine):
    """Yields the name and the answer of each request that ends."""
    for output in engine.llm.llm_engine.step():
        if output.finished:
            (one,) = output.outputs
            numbers = [each[t].logprob for each, t in zip(one.logprobs, one.token_ids, strict=True)]
            yield output.request_id, Said(list(one.token_ids), numbers, output.num_cached_tokens)
    if not engine.scheduler.running:
        time.sleep(0.002)  # as the server's loop does


def conversations(oracle, draw):
    systems = [random_tokens(count, count) for count in (512, 330, 700)]
    turns, tips = [], [(None, systems[i % 3]) for i in range(CONVERSATIONS)]
    for _ in range(TURNS):
        first = len(turns)
        for last, history in tips + [tip for tip in tips if tip[0] and draw.random() < 0.15]:
            prompt = history + random_tokens(draw.random(), draw.randrange(20, 260))
            if (unit := draw.choice((0, 0, 16, 256))) and len(prompt) < 1200:
                prompt += random_tokens(draw.random(), -len(prompt) % unit + draw.choice((0, 1)))
            length = draw.choice((1, 6, 20, -len(prompt) % 16 + draw.choice((1, 2))))
            turns.append(Turn(last, prompt, length))
            turns[-1].send(oracle, str(len(turns) - 1))
        while oracle.llm.llm_engine.has_unfinished_requests():
            for name, said in step(oracle):
                turns[int(name)].right = said
        # Some clients drop the thinking from an answer.
        tips = [(t, t.prompt + t.right.tokens[draw.choice((0, 0, -3)) :]) for t in turns[first:]]
    return turns


def ask_oracle(model, arguments, seed):
    draw = random.Random(seed)
    with FamilyEngine(model, **arguments) as oracle:
        return conversations(oracle, draw), draw


def fill(node, mib):
    with terrace.Client(node.endpoint, deadline=30) as client:
        others = client.namespace("other-traffic", terrace.Fingerprint(model_id="other"))
        for _ in range(4 * mib):
            others.put(others.raw_keys([os.urandom(16)]), [bytes(256 << 10)]).wait()
    assert scrape(node.metrics_port).total("terrace_storage_evictions_total") > 0


class Trouble:
    """The node freezes between a lookup and its load. Then it dies, or stays frozen until a load
    has failed, or goes on. The next fault comes after a load has succeeded."""

    def __init__(self, engine, node):
        self._engine, self._node = engine, node
        self.seen = collections.Counter()
        self._faults, self._taken = self._fault_steps(), []

    def _count(self, name):
        return self._engine.counters().get(name, 0)

    def _until_more(self, name):
        before = self._count(name)
        while self._count(name) == before:
            yield

    def _fault_steps(self):
        node, frozen = self._node, []
        clients = self._engine.side._client, worker_side()._caches.client
        for kind in itertools.cycle(("kill", "freeze", "blink")):
            yield from self._until_more("blocks_loaded")
            before_next_load(self._engine, lambda: frozen.append(node.freeze()))
            while not frozen:
                yield
            frozen.clear()
            if kind == "kill":
                node.kill()
            if kind != "blink":
                yield from self._until_more("blocks_load_failed")
            (node.start if kind == "kill" else node.thaw)()
            self.seen[kind] += 1
            until(lambda: all(each.nodes()[0].up for each in clients), "the clients have the node")

    def after_step(self, number):
        """Short answers seldom outgrow the cache, so at times this takes the free blocks away."""
        next(self._faults)
        scheduler, preemptions = self._engine.scheduler, self._engine.metric("num_preemptions")
        pool, is_time = scheduler.kv_cache_manager.block_pool, number % 16 < 10
        if is_time and len(scheduler.running) > 1 and preemptions == self.seen["preemption"]:
            self._taken += pool.get_new_blocks(pool.get_num_free_blocks())
            return
        pool.free_blocks(self._taken)
        self._taken = []
        if not is_time:
            self.seen["preemption"] = preemptions


def replay(engine, turns, trouble, draw, slack):
    ready, running, cancels = [turn for turn in turns if turn.follows is None], {}, {}
    steps, end = 0, time.monotonic() + HANG_SECONDS
    while ready or running:
        assert time.monotonic() < end, f"{len(running)} requests hang; seed {SEED}"
        while ready and (draw.random() < 0.7 or not running):
            running[name := str(draw.getrandbits(64))] = ready.pop(0)
            running[name].send(engine, name)
            if draw.random() < 0.3:
                cancels[name] = steps + draw.choice((0, 1, 2, 3, 5, 10))
        for name, said in step(engine):
            (ended := running.pop(name)).check(said, slack)
            ready += [turn for turn in turns if turn.follows is ended]
            end = time.monotonic() + HANG_SECONDS
        for request in list(engine.scheduler.requests.values()):
            name = request.request_id.partition("-")[0]
            loads = request.status.name == "WAITING_FOR_REMOTE_KVS"
            if name in running and name in cancels and (loads or cancels[name] <= steps):
                engine.llm.llm_engine.abort_request([name])
                ready.append(running.pop(name))
                trouble.seen["cancel"] += 1
        trouble.after_step(steps := steps + 1)


@pytest.mark.parametrize("setup", SETUPS)
def test_no_wrong_answer_no_hang_and_no_leaked_block(tmp_path, setup):
    family, sizes, arguments, blocks, dram = SETUPS[setup]
    folder = tmp_path / "model"
    model = write_family(folder, family, **sizes) if family else write_state_model(folder)
    arguments = {"block_size": 16, "max_model_len": 1792, "max_num_batched_tokens": 512} | arguments
    roomy = arguments | {"num_gpu_blocks_override": 20 * blocks}
    turns, draw = remembered(ask_oracle, model, roomy, f"{SEED} {setup}")
    tiers = "--dram-bytes", f"{dram}MiB", "--nvme-bytes", f"{2 * dram}MiB"
    defaults, wanted = dict.fromkeys(PATIENT), {"kill", "freeze", "cancel", "preemption"}
    with (
        LocalNode(*tiers, "--data-directory", str(tmp_path / "data")) as node,
        FamilyEngine(model, node, defaults, **arguments, num_gpu_blocks_override=blocks) as engine,
    ):
        fill(node, 6 * dram)
        trouble, pool = Trouble(engine, node), engine.scheduler.kv_cache_manager.block_pool
        try:
            for _ in range(ROUNDS_MAX):  # default deadlines decide how many loads a round has
                replay(engine, turns, trouble, draw, 0.3 if "fp8" in setup else 0.01)
                engine.forget()
                assert pool.get_num_free_blocks() == len(pool.blocks) - 1
                print(trouble.seen, {name: n for name, n in engine.counters().items() if n})
                if wanted <= set(+trouble.seen):
                    break
        finally:
            node.kill()
        assert wanted <= set(+trouble.seen)
