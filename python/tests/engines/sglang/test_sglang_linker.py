"""SGLang's whole engine over the linker. The oracle is the same SGLang without it."""

from sglang_engine import Engine, linker, write_model  # before sglang

# isort: split
import functools
import json
import logging

import pytest
import stand_in
import torch
from full_node import fill, full
from hidden_names import chosen, hide, probed_names
from matrix.processes import FORK, in_own_process
from several_nodes import NODE, options_for, running
from sglang.srt.managers.io_struct import RpcReqOutput
from sglang.srt.managers.scheduler import Scheduler
from slow_link import SlowLink
from support.metrics import scrape
from support.waiting import until
from terrace.engines.sglang.linker import TerraceLinker
from terrace.engines.sglang.linker.loads import Loads
from terrace.engines.sglang.linker.saves import Saves
from terrace.local_node import LocalNode
from vllm_models import write_adapter, write_eagle
from vllm_reuse import random_tokens

FIRST, MORE = random_tokens(1, 403), random_tokens(2, 30)
PATIENT = {"find_deadline": 30, "load_deadline": 30, "store_deadline": 30, "always_load": True}
# The model, SGLang's options, and the tokens that the second turn hits.
CASES = {
    "dense": ("dense", {}, 406),
    "mla": ("mla", {}, 406),
    "window": ("window", {}, 406),
    "state": ("state", {}, 406),
    "gdn": ("gdn", {}, 384),
    "dense on two ranks": ("dense", {"tp_size": 2}, 406),
    "mla on two ranks": ("mla", {"tp_size": 2}, 406),
    "gdn in pages on two ranks": ("gdn", {"tp_size": 2, "page_size": 64}, 384),
    "window in chunks": ("window", {"page_size": 16, "chunked_prefill_size": 32}, 400),
}
CASES_BY_LAYER = ("window", "state", "mla on two ranks", "gdn in pages on two ranks")


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return functools.cache(
        lambda kind: in_own_process(write_model, tmp_path_factory.mktemp(kind), kind)
    )


@pytest.fixture(autouse=True)
def _flushes_spoil_the_pages(monkeypatch):
    """Otherwise a page that no load has written may still have the right KV."""
    from terrace.engines.sglang import linker as sglang_linker

    describe, reset, tensors = sglang_linker.groups_of, TerraceLinker.reset, []

    def noting(*given):
        groups = describe(*given)
        tensors.extend(tensor for group in groups for tensor in group.tensors)
        return groups

    def spoiling(self):
        reset(self)
        for tensor in tensors:
            tensor[1:] = 1

    monkeypatch.setattr(sglang_linker, "groups_of", noting)
    monkeypatch.setattr(TerraceLinker, "reset", spoiling)


def two_turns(folder, options=(), firsts=(FIRST,)):
    """The second turn of each conversation, and the answers of SGLang alone to it."""

    def alone():
        engine = Engine(folder, **dict(options))
        said = engine.ask_all(list(firsts))
        seconds = [first + its.tokens + MORE for first, its in zip(firsts, said, strict=True)]
        return seconds, engine.ask_all(seconds)

    return in_own_process(alone)


class Fault:
    """Freezes a node between a hit and its load, and may kill it while the load waits. Make it
    before the engine."""

    def __init__(self, node):
        self._kills, self._armed = FORK.Value("b"), FORK.Value("b")
        self.hit_pages, start = FORK.Value("i"), Loads.start

        def start_with_fault(its, loads, **how):
            with self._armed.get_lock():
                strikes, self._armed.value = self._armed.value, False
            if strikes:
                self.hit_pages.value = loads[0].end
                node.freeze()
            start(its, loads, **how)
            if strikes and self._kills.value:
                node.kill()

        Loads.start = start_with_fault

    def arm(self, kills):
        self.hit_pages.value, self._kills.value, self._armed.value = 0, kills, True


@pytest.mark.parametrize(
    ("case", "by_layer"),
    [*((case, False) for case in CASES), *((case, True) for case in CASES_BY_LAYER)],
)
def test_default_options_with_a_full_node_a_kill_and_a_freeze(model, case, by_layer):
    """A busy machine can make a lookup late, so each step repeats until it has had its hit."""
    kind, options, stored = CASES[case]
    (second,), (right,) = two_turns(model(kind), options)

    def serve(node):
        fault, answers = Fault(node), []
        way = {"layerwise": True} if by_layer else {}
        engine = Engine(model(kind), **options, **linker(node.endpoint, **way))

        def hits():
            """After a miss, it stores the first turn."""
            answers.append(engine.ask(second))
            assert answers[-1].equals(right), answers
            if answers[-1].cached < stored:
                engine.ask(FIRST)
            return answers[-1].cached >= stored

        def strikes(kills):
            fault.arm(kills)
            answers.append(engine.ask(second))
            assert answers[-1].equals(right), answers
            return fault.hit_pages.value

        for kills in (True, False):
            until(hits, "a hit")
            until(functools.partial(strikes, kills), "a load has begun")
            assert fault.hit_pages.value * options.get("page_size", 1) >= stored
            assert (answers[-1].cached, answers[-1].retractions) == (0, by_layer)
            node.start() if kills else node.thaw()

    with LocalNode(*NODE) as node:
        in_own_process(fill, node)
        patient = linker(node.endpoint, **PATIENT)
        in_own_process(lambda: Engine(model(kind), **options, **patient).ask(FIRST))
        in_own_process(serve, serves=node)


def with_eagle(folder):
    write_eagle(folder)
    file = folder / "config.json"
    config = json.loads(file.read_text()) | {"architectures": ["LlamaForCausalLMEagle"]}
    file.write_text(json.dumps(config))
    chain = {"num_steps": 1, "eagle_topk": 1, "num_draft_tokens": 2, "algorithm": "EAGLE"}
    options = {f"speculative_{name}": value for name, value in chain.items()}
    return options | {"speculative_draft_model_path": str(folder)}


def with_adapters(folder):
    paths = {name: write_adapter(folder / name, seed) for seed, name in enumerate("ab")}
    return {"lora_paths": paths, "lora_backend": "torch_native"}


# The model, what gives SGLang's options, and the fields of each of two requests.
FEATURES = {
    "EAGLE": ("dense", with_eagle, [{}, {}]),
    "EAGLE in pages": ("dense", lambda folder: with_eagle(folder) | {"page_size": 64}, [{}, {}]),
    "LoRA": ("dense", with_adapters, [{"lora_path": "a"}, {"lora_path": "b"}]),
    "DP attention": (
        "mla",
        lambda _: {"tp_size": 2, "attn_dp_size": 2},
        [{"routed_dp_rank": 0}, {"routed_dp_rank": 1}],
    ),
}


@pytest.mark.parametrize("feature", FEATURES)
def test_hits_and_failed_loads_on_a_full_node_with(model, tmp_path, feature):
    kind, options_in, requests = FEATURES[feature]
    options = in_own_process(options_in, tmp_path)
    prompt = FIRST + MORE

    def alone():
        engine = Engine(model(kind), **options)
        return [engine.ask(prompt, tokens=12, **each) for each in requests]

    def serve(node):
        fault = Fault(node)
        engine = Engine(model(kind), **options, **linker(node.endpoint, **PATIENT))
        for each in requests:
            engine.ask(FIRST, **each)
        hits = [engine.ask(prompt, tokens=12, **each) for each in requests]
        fault.arm(kills=True)
        failed = [engine.ask(prompt, tokens=12, **each) for each in requests]
        assert fault.hit_pages.value
        return hits, failed

    model(kind)
    right = in_own_process(alone)
    with LocalNode(*NODE) as node:
        in_own_process(fill, node)
        hits, failed = in_own_process(serve, serves=node)
    for answers in (hits, failed):
        assert all(each.equals(its) for each, its in zip(answers, right, strict=True))
    assert all(each.cached >= 384 for each in hits)
    assert [each.cached for each in failed] == [0, 0]
    assert right[0].equals(right[1]) == (feature != "LoRA")


def test_a_node_that_refuses_saves_costs_only_their_hits(model):
    (second,), (right,) = two_turns(model("window"))

    def serve(node):
        engine = Engine(model("window"), **linker(node.endpoint, **PATIENT))
        with full(node):
            answers = [engine.ask(second) for _ in range(2)]
        assert [each.cached for each in answers] == [0, 0]
        until(lambda: answers.append(engine.ask(second)) or answers[-1].cached, "a hit")
        assert all(each.equals(right) for each in answers)

    with LocalNode(*NODE) as node:
        in_own_process(serve, node)


@pytest.mark.parametrize("kind", ["dense", "gdn"])
def test_the_model_computes_its_first_layer_while_the_node_dies_with_the_last(model, kind):
    (second,), (right,) = two_turns(model(kind))

    def serve(endpoint, node):
        wait, planes = Loads.wait_until, FORK.Value("i")

        def kill_after_a_layer(loads, layer):
            wait(loads, layer)
            if loads._transfers and layer == 0 and not planes.value:
                planes.value = loads._transfers[-1].operation.layers_ready
                node.kill()

        Loads.wait_until = kill_after_a_layer
        engine = Engine(model(kind), **linker(endpoint, layerwise=True, **PATIENT))
        engine.ask(FIRST)
        return engine.ask(second), planes.value

    with SlowLink(*NODE) as link:
        link.set_rate(100_000)
        answer, planes = in_own_process(serve, link.endpoint, serves=link)
    assert planes >= 2
    assert answer.equals(right)
    assert (answer.cached, answer.retractions) == (0, 1)


@pytest.mark.parametrize(("kind", "by_layer"), [("window", False), ("gdn", False), ("gdn", True)])
def test_a_burst_that_exceeds_the_device_loses_only_the_hits_of_a_dead_node(model, kind, by_layer):
    """48 conversations need four times the device's memory. Batches mix loads from all nodes."""
    firsts = [[3 + i, *random_tokens(10 + i, 270 + 3 * i)] for i in range(48)]
    options = {"page_size": 16, "chunked_prefill_size": 256}
    seconds, right = two_turns(model(kind), options, firsts)

    def serve(nodes, node):
        fault, add, offered = Fault(node), Saves.add, FORK.Array("i", len(firsts))

        def note_checkpoint(saves, edge, *more):
            """SGLang chooses them by the chunks of a prompt."""
            if len(edge.slots) == 2:
                offered[edge.request.origin_input_ids[0] - 3] = 16 * len(edge.hashes)
            return add(saves, edge, *more)

        Saves.add = note_checkpoint
        ours = linker(**options_for(nodes), layerwise=by_layer, **PATIENT)
        engine = Engine(model(kind), **options, **ours)
        engine.ask_all(firsts)
        stored, healthy = list(offered), engine.ask_all(seconds)
        assert [each.cached for each in healthy] == stored
        assert sum(stored) > 200 * len(firsts)
        fault.arm(kills=True)
        return healthy, engine.ask_all(seconds)

    with running(3) as nodes:
        healthy, after = in_own_process(serve, nodes, serves=nodes[0])
    for answers in (healthy, after):
        assert all(each.equals(its) for each, its in zip(answers, right, strict=True))
    assert 16 <= sum(each.cached > 0 for each in after) < 48


@pytest.mark.parametrize("device", ["test", "cuda:0"] if stand_in.BUILT else ["test"])
def test_a_device_that_copies_late(model, own_node, device):
    (second,), (right,) = two_turns(model("gdn"))

    def serve():
        if device == "cuda:0":
            stand_in.load()
        engine = Engine(model("gdn"), **linker(own_node.endpoint, test_device=device, **PATIENT))
        engine.ask(FIRST)
        return engine.ask(second)

    answer = in_own_process(serve)
    assert answer.equals(right)
    assert answer.cached == 384


def test_whole_loads_fail_on_all_ranks_together_and_need_no_retraction(model, own_node):
    (second,), (right,) = two_turns(model("gdn"), {"tp_size": 2})

    def serve(node):
        fault = Fault(node)
        engine = Engine(
            model("gdn"), tp_size=2, **linker(node.endpoint, layerwise=False, **PATIENT)
        )
        engine.ask(FIRST)
        answers = [engine.ask(second)]
        fault.arm(kills=True)
        return [*answers, engine.ask(second)]

    answers = in_own_process(serve, serves=own_node)
    assert all(each.equals(right) for each in answers)
    assert [(each.cached, each.retractions) for each in answers] == [(384, 0), (0, 0)]
    assert not own_node.running


def test_ranks_with_hits_of_different_lengths_take_the_shorter(model, own_node):
    (second,), (right,) = two_turns(model("dense"), {"tp_size": 2})

    def serve():
        add = Saves.add
        Saves.add = lambda saves, edge, *more: (
            add(saves, edge, *more)
            if torch.distributed.get_rank() or len(edge.hashes) < 410
            else None
        )
        engine = Engine(model("dense"), tp_size=2, **linker(own_node.endpoint, **PATIENT))
        return [engine.ask(prompt) for prompt in (FIRST, second, second)][-1]

    answer = in_own_process(serve)
    assert answer.equals(right)
    assert answer.cached == 406


@pytest.mark.parametrize("kind", ["window", "gdn"])
def test_a_system_prompt_hits_as_in_sglangs_own_cache(model, own_node, kind):
    prompts = [FIRST[:320] + random_tokens(20 + i, 300) for i in range(4)]

    def serve(options):
        engine = Engine(model(kind), page_size=64, **options)
        return [engine.ask(its, flush=bool(options) and i == 2) for i, its in enumerate(prompts)]

    right = in_own_process(serve, {})[-1]
    answer = in_own_process(serve, linker(own_node.endpoint, **PATIENT))[-1]
    assert answer.equals(right)
    assert answer.cached == right.cached == 320


@pytest.mark.timed
@pytest.mark.parametrize("page", [1, 64])
def test_a_restarted_engine_hits_three_turns_behind_a_system_prompt(model, own_node, page):
    """With the manual's options, and so with the default deadlines."""
    folder = model("dense")

    def converse(options):
        engine = Engine(folder, page_size=page, **options)
        turns = []
        for user in range(2):
            prompt = FIRST
            for turn in range(3):
                prompt = prompt + random_tokens(30 + 3 * user + turn, 150)
                answer = engine.ask(prompt, flush=False)
                turns.append((len(prompt), answer))
                prompt = prompt + answer.tokens
        engine.flush()
        return turns

    right = in_own_process(converse, {})
    first = in_own_process(converse, linker(own_node.endpoint))
    restarted = in_own_process(converse, linker(own_node.endpoint))
    for (tokens, alone), (_, computed), (_, loaded) in zip(right, first, restarted, strict=True):
        assert computed.equals(alone)
        assert loaded.equals(alone)
        assert loaded.cached == (tokens - 1) // page * page > alone.cached


def test_weights_that_a_trainer_writes_on_one_rank_end_the_hits(model, own_node):
    folder = model("mla")

    def serve(options):
        def train(scheduler, _request):
            for name, weight in scheduler.tp_worker.model_runner.model.named_parameters():
                if "o_proj" in name and torch.distributed.get_rank() == 1:
                    weight.data.neg_()
            return RpcReqOutput(success=True, message="")

        Scheduler.handle_rpc_request = train
        engine = Engine(folder, tp_size=2, **options)
        answers = [engine.ask(FIRST), engine.ask(FIRST)]
        engine.sglang.collective_rpc("train")
        return [*answers, engine.ask(FIRST), engine.ask(FIRST + MORE)]

    right, options = in_own_process(serve, {}), linker(own_node.endpoint, **PATIENT)
    answers = in_own_process(serve, options)
    assert all(each.equals(its) for each, its in zip(answers, right, strict=True))
    assert [each.cached for each in answers] == [0, 402, 0, 403]
    # The first rank has its old weights, but its KV depends on the new ones.
    untrained = in_own_process(lambda: Engine(folder, tp_size=2, **options).ask(FIRST + MORE))
    assert untrained.cached == len(FIRST)


def test_sglangs_metrics_have_the_linkers_counters(model, own_node):
    def serve():
        engine = Engine(model("dense"), enable_metrics=True, **linker(own_node.endpoint, **PATIENT))
        cached = [engine.ask(FIRST).cached for _ in range(2)]
        from prometheus_client import CollectorRegistry, multiprocess  # as SGLang's /metrics

        samples = [
            sample
            for metric in multiprocess.MultiProcessCollector(CollectorRegistry()).collect()
            for sample in metric.samples
        ]
        return cached, {each.name: each.value for each in samples}

    cached, values = in_own_process(serve)
    assert cached == [0, 402]
    right = {"lookups": 2, "loads_plain": 1, "blocks_loaded": 402, "blocks_load_failed": 0}
    assert {name: values[f"sglang:terrace_{name}_total"] for name in right} == right
    assert values["sglang:terrace_blocks_saved_total"] >= len(FIRST)


def test_each_missing_name_costs_one_feature_and_one_line(model, node, tmp_path):
    folder, notes = model("dense"), tmp_path / "notes"

    def run(hidden):
        start = TerraceLinker.__init__

        def start_and_note(*given, **named):
            lines, handler = [], logging.Handler(logging.INFO)
            handler.emit = lambda record: lines.append(record.getMessage())
            handler.addFilter(lambda record: "fields differ" not in record.getMessage())
            logging.getLogger("terrace").addHandler(handler)
            with probed_names() as probed:
                start(*given, **named)
            notes.write_text(json.dumps([lines, probed]))

        if hidden is not None:
            hide(*hidden)
        TerraceLinker.__init__ = start_and_note
        engine = Engine(folder, **linker(node.endpoint, namespace=str(hidden), **PATIENT))
        computed, again = engine.ask(FIRST), engine.ask(FIRST)
        assert again.equals(computed)
        return again.cached

    assert in_own_process(run, None) == 402
    (line,), probed = json.loads(notes.read_text())
    assert "On: the cache, loads beside the batch, the check of the weights' contents" in line
    assert line.endswith("SGLang's weight updates, runs of pages, claims of cached prompts.")
    for name in chosen(probed, 3):
        cached = in_own_process(run, name)
        (line,), _ = json.loads(notes.read_text())
        assert name[2] in line
        assert cached == (0 if "caches nothing" in line else 402), (name, line)


@pytest.mark.parametrize(("kind", "dram"), [("dense", "6MiB"), ("mla", "13MiB")])
def test_two_ranks_claim_and_save_again_with_the_tokens_of_sglang_alone(model, kind, dram):
    """Neither the tree nor the node holds all documents. With MLA, only one rank saves."""
    documents = [random_tokens(number, 257) for number in range(14)]
    sizes = {"tp_size": 2, "page_size": 16, "max_total_tokens": 2560, "chunked_prefill_size": 64}

    def cycle(engine):
        return [engine.ask(each, tokens=2, flush=False) for each in documents]

    right = in_own_process(lambda: cycle(Engine(model(kind), **sizes)))

    def serve(endpoint):
        engine = Engine(model(kind), **sizes, **linker(endpoint, **PATIENT, run_tokens=64))

        def all_hit():
            answers = cycle(engine)
            assert all(own.equals(its) for own, its in zip(answers, right, strict=True))
            return all(each.cached == 256 for each in answers)

        until(all_hit, "the tree and the node together hold all documents")

    with LocalNode("--dram-bytes", dram, "--policy", "lru") as node:
        in_own_process(serve, node.endpoint)
        assert scrape(node.metrics_port).total("terrace_storage_claimed_evictions_total")
