"""A real vLLM with the connector over a cluster of six nodes, counted in tokens of prefix hits.
Conversations share a system prompt. vLLM's own prefix cache is off, and every answer must be that
of an engine without any cache. `pytest -s` prints the figures."""

import contextlib
import random
import subprocess
from unittest import mock

import pytest
import terrace
from oracle_cache import remembered
from several_nodes import NODE, blocks_on, each_key
from support.waiting import until
from terrace import programs
from terrace.local_node import LocalNode
from vllm_checks import engine_on, scheduler_of, store
from vllm_engine import BLOCK_TOKENS, Engine, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")

NODES, CONVERSATIONS = 6, 36
# The first answer fills a block, so the second turn also needs a block of generated tokens.
SYSTEM_TOKENS, QUESTION_TOKENS, ANSWER_TOKENS = 64, 124, 6
HIT_TOKENS = 192
ALL_TOKENS = CONVERSATIONS * HIT_TOKENS
SETTINGS = {"enable_prefix_caching": False, "max_num_seqs": CONVERSATIONS}
# A busy machine must not hide a node's answer. The frozen node costs these times once.
OPTIONS = {"node_patience": 2, "find_deadline": 4, "run_tokens": SYSTEM_TOKENS}


class Cluster:
    def __init__(self, stack, folder):
        self._stack, self._folder, self.nodes = stack, folder, []
        controller = LocalNode(program="terrace-controller")
        stack.callback(controller.kill)
        self.controller = controller.endpoint
        for _ in range(NODES):
            self.add_node()

    def add_node(self):
        name = f"node-{len(self.nodes)}"
        disk = ("--data-directory", str(self._folder / name), "--nvme-bytes", "256MiB")
        node = LocalNode(*NODE, *disk, "--join", self.controller, "--node-id", name)
        self._stack.callback(node.kill)
        self.nodes.append(node)

    def drain(self, node):
        name = f"node-{self.nodes.index(node)}"
        command = [programs.path_of("terrace"), "--node", node.endpoint, "cluster", "drain", name]
        subprocess.run([*command, "--controller", self.controller], check=True, timeout=120)


class Conversations:
    """Their two turns, with the answers of an engine without a connector."""

    def __init__(self, model):
        draw = random.Random(1)
        self.system = draw.choices(range(3, 250), k=SYSTEM_TOKENS)
        self.first = [
            self.system + draw.choices(range(3, 250), k=QUESTION_TOKENS)
            for _ in range(CONVERSATIONS)
        ]
        oracle = Engine(model, **SETTINGS)
        self.answers = oracle.answer(as_prompts(self.first), ANSWER_TOKENS).tokens
        self.second = [a + b + [5] for a, b in zip(self.first, self.answers, strict=True)]
        self.last_answers = oracle.answer(as_prompts(self.second), 2).tokens
        oracle.close()


def as_prompts(lists):
    return [{"prompt_token_ids": tokens} for tokens in lists]


class Run:
    """One engine over the cluster."""

    def __init__(self, engine, cluster, talks):
        self._engine, self._cluster, self._talks = engine, cluster, talks
        self._side = scheduler_of(engine).connector._scheduler
        self._keys = []  # of each conversation

    def begin(self):
        """The first turns, after the nodes have got the system prompt."""
        store(self._engine, as_prompts([[*self._talks.system, 5]]), tokens=1, keep_cache=True)
        self.until_all_answer()
        first = as_prompts(self._talks.first)
        answer = store(self._engine, first, tokens=ANSWER_TOKENS, keep_cache=True)
        assert answer.tokens == self._talks.answers
        assert answer.cached == [SYSTEM_TOKENS] * CONVERSATIONS

    def hits(self, phase):
        """Asks the second turns. They store what they miss."""
        client = self._side._client
        with mock.patch.object(client, "lookup_named", wraps=client.lookup_named) as spy:
            answer = store(self._engine, as_prompts(self._talks.second), tokens=2, keep_cache=True)
        assert answer.tokens == self._talks.last_answers
        counted = [call.args[0] for call in spy.call_args_list if call.kwargs["counted"]]
        assert len(counted) == CONVERSATIONS
        self._keys = [each_key(self._keys_of(parts[0])) for parts in counted]
        tokens = sum(answer.cached)
        print(f"{phase}: {tokens} of {ALL_TOKENS} tokens hit, {tokens / ALL_TOKENS:.1%}")
        return tokens

    @staticmethod
    def _keys_of(part):
        shard = part.shards.shards[0]
        names = [name + part.suffix + shard.suffix for name in part.names.unpack()]
        return shard.namespace.raw_keys(names)

    def held(self):
        namespace = self._side._service.groups[0].namespace
        running = (node for node in self._cluster.nodes if node.running)
        return {node: blocks_on(node, namespace, self._keys) for node in running}

    def until_together(self):
        """Until each conversation's node has got its copy of the system prompt."""

        def together():
            held = self.held().values()
            return all(any(keys.issuperset(its) for keys in held) for its in self._keys)

        until(together, "each conversation is on one node")

    def losses(self):
        """For each node, the hit tokens that no other one has."""
        held, losses = self.held(), {}
        for node in held:
            others = set().union(*(keys for other, keys in held.items() if other is not node))
            kept = sum([key in others for key in [*its, None]].index(False) for its in self._keys)
            losses[node] = ALL_TOKENS - kept * BLOCK_TOKENS
        shares = ", ".join(f"{each / ALL_TOKENS:.1%}" for each in sorted(losses.values()))
        print(f"shares of the nodes, the worst last: {shares}")
        return losses

    def until_all_answer(self):
        def all_answer():
            up = {n.endpoint for n in self._side._client.nodes() if n.up and n.state == "up"}
            return up == {node.endpoint for node in self._cluster.nodes if node.running}

        until(all_answer, "the engine has a session with each node")


def median_node(losses):
    """Its share is at most a quarter, wherever chance has put the conversations."""
    node = sorted(losses, key=losses.get)[(len(losses) - 1) // 2]
    assert losses[node] > 0, "the conversations have not spread"
    return node


def lose_nodes(run):
    losses = run.losses()
    node = median_node(losses)
    node.kill()
    remaining = run.hits("one node killed")
    assert remaining == ALL_TOKENS - losses[node]
    # If placement is uniform, fewer than one run in 100,000 exceeds this.
    assert max(losses.values()) <= ALL_TOKENS / 2
    assert run.hits("stored again") == ALL_TOKENS
    node.start()
    run.until_all_answer()
    run.until_together()

    losses = run.losses()
    node = max(losses, key=losses.get)
    node.freeze()
    assert run.hits("the fullest node frozen") == ALL_TOKENS - losses[node]
    assert run.hits("stored again while it is frozen") == ALL_TOKENS
    node.thaw()
    run.until_all_answer()


def change_members(run, cluster):
    cluster.add_node()
    run.until_all_answer()
    assert run.hits("a node has joined") >= 0.99 * ALL_TOKENS

    for node in cluster.nodes:
        assert node.stop() == 0
        run.until_all_answer()
        node.start()
        run.until_all_answer()
    assert run.hits("all nodes restarted in turn") >= 0.95 * ALL_TOKENS

    losses = run.losses()
    node = max(losses, key=losses.get)
    assert losses[node] > 0.05 * ALL_TOKENS
    cluster.drain(node)
    node.kill()
    assert run.hits("the fullest node drained and killed") >= 0.95 * ALL_TOKENS


def members_of(node):
    with terrace.Client(node.endpoint) as client:
        return len(client.nodes())


def test_a_lost_node_costs_its_share_and_planned_changes_cost_nothing(tmp_path):
    model = write_model(tmp_path / "model")
    talks = remembered(Conversations, model)
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, tmp_path)
        seed = cluster.nodes[0]  # the only one that the engine's options name
        until(lambda: members_of(seed) == NODES, "all nodes have joined")
        run = Run(stack.enter_context(engine_on(seed, model, OPTIONS, **SETTINGS)), cluster, talks)
        run.begin()
        assert run.hits("all nodes up") == ALL_TOKENS
        run.until_together()
        lose_nodes(run)
        change_members(run, cluster)
