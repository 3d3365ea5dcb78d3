"""SGLang's whole engine with a model, on host_platform. The oracle is transformers. Each engine
runs in a process of its own, whose changes its scheduler inherits."""

from sglang_engine import Engine, hicache  # before sglang

# isort: split
import json
import logging
import threading

import pytest
import torch
import transformers
from hidden_names import chosen, hide, probed_names
from matrix.processes import FORK, in_own_process
from sglang.srt.managers.io_struct import RpcReqOutput
from sglang.srt.managers.scheduler import Scheduler
from terrace.engines.core.identity.weights import WeightSamples
from terrace.engines.sglang.hicache import TerraceHiCache
from vllm_engine import write_model
from vllm_reuse import random_tokens

PROMPT, STORED, TOKENS = random_tokens(1, 403), 400, 4


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return in_own_process(write_model, tmp_path_factory.mktemp("model"))


class Rig:
    def __init__(self, folder, node, options=(), dtype="float32", **more):
        self.model = transformers.AutoModelForCausalLM.from_pretrained(folder).requires_grad_(False)
        self.slack = 1e-3 if dtype == "float32" else 0.3
        more = {"page_size": 16, **hicache(node.endpoint, **dict(options)), **more}
        engine = Engine(folder, dtype=dtype, **more)
        self.engine = engine.sglang
        self.flush = engine.flush

    def ask(self, prompt=PROMPT):
        """Checks the answer, and returns its cached tokens. Then SGLang's own caches are empty."""
        how = {"temperature": 0, "max_new_tokens": TOKENS, "ignore_eos": True}
        said = self.engine.generate(input_ids=prompt, sampling_params=how, return_logprob=True)
        numbers, tokens, _ = zip(*said["meta_info"]["output_token_logprobs"], strict=True)
        logits = self.model(torch.tensor([prompt + list(tokens)])).logits[0, -TOKENS - 1 : -1]
        best = logits.log_softmax(-1).max(-1).values
        right = logits.log_softmax(-1)[range(TOKENS), tokens]
        assert max((right - torch.tensor(numbers)).abs().max(), (best - right).max()) < self.slack
        self.flush()
        return said["meta_info"]["cached_tokens"]

    def until_stored(self, prompt=PROMPT):
        assert any(self.ask(prompt) == STORED for _ in range(20))


def store(folder, node, *more):
    rig = Rig(folder, node, *more)
    assert rig.ask() == 0
    rig.until_stored()


@pytest.mark.parametrize(("form", "dtype"), [("plain", "float32"), ("exact", "bfloat16")])
def test_another_engine_hits_and_its_node_dies_during_a_load(folder, own_node, form, dtype):
    def load_and_lose(node):
        def kill_before_the_second_load(backend, *arguments, loads=[]):  # noqa: B006
            loads.append(1)
            if len(loads) == 2:
                node.kill()
            return get(backend, *arguments)

        get, TerraceHiCache._load = TerraceHiCache._load, kill_before_the_second_load
        rig = Rig(folder, node, {"kv_form": form}, dtype)
        return [rig.ask() for _ in range(3)]

    in_own_process(store, folder, own_node, {"kv_form": form}, dtype)
    assert in_own_process(load_and_lose, serves=own_node) == [STORED, 0, 0]
    assert not own_node.running


@pytest.mark.parametrize("mode", ["cache", "buffer_only"])
def test_the_default_page_size_samples_the_weights_once_on_the_ranks_device(folder, own_node, mode):
    """SGLang passes the 903 pages in eight batches."""
    first = random_tokens(4, 903)
    options = {"page_size": None, "hicache_host_memory_mode": mode}

    def save():
        rig = Rig(folder, own_node, **options)
        assert rig.ask(first) == 0
        assert any(rig.ask(first) == len(first) - 1 for _ in range(20))

    def load():
        chosen, samples, changed = threading.local(), FORK.Value("i"), WeightSamples.changed
        at_flushes = FORK.Value("i")

        def count(weights):
            assert chosen.device == torch.device("cpu")
            is_flush = threading.current_thread() is threading.main_thread()
            counter = at_flushes if is_flush else samples
            counter.value += "backup" not in threading.current_thread().name
            return changed(weights)

        torch.cpu.set_device = lambda device: setattr(chosen, "device", device)
        WeightSamples.changed = count
        return Rig(folder, own_node, **options).ask(first), samples.value, at_flushes.value

    in_own_process(save)
    assert in_own_process(load) == (len(first) - 1, 1, 1)


def train(model, everywhere):
    for name, weight in model.named_parameters():
        if "o_proj" in name and everywhere:
            weight.data.neg_()
        elif "embed_tokens" in name and not everywhere:
            weight.data[PROMPT[5], 3] += 8


@pytest.mark.parametrize(("everywhere", "flushes"), [(True, False), (False, True)])
def test_weights_that_a_trainer_writes_itself(folder, own_node, everywhere, flushes):
    """No method of SGLang for updates runs. Samples show training, and a flush shows one value."""
    other = random_tokens(2, len(PROMPT))

    def update():
        def train_in_scheduler(scheduler, _request):
            train(scheduler.tp_worker.model_runner.model, everywhere)
            return RpcReqOutput(success=True, message="")

        Scheduler.handle_rpc_request = train_in_scheduler
        rig = Rig(folder, own_node)
        rig.until_stored()
        rig.engine.generate(input_ids=random_tokens(3, 300), sampling_params={"max_new_tokens": 1})
        rig.engine.collective_rpc("train")
        train(rig.model, everywhere)
        if flushes:
            rig.flush()
        assert rig.ask() == 0
        rig.until_stored(other)

    in_own_process(update)
    assert in_own_process(lambda: (rig := Rig(folder, own_node)).ask(other) + rig.ask()) == STORED


def test_each_missing_name_costs_one_feature_and_one_line(folder, node, tmp_path):
    def run(hidden):
        """Returns the cached tokens. The scheduler notes its lines and its probes in a file."""
        register = TerraceHiCache.register_mem_pool_host

        def register_and_note(backend, pool):
            lines, handler = [], logging.Handler(logging.INFO)
            handler.emit = lambda record: lines.append(record.getMessage())
            # Another thread reports, sooner or later, that each run has its own namespace.
            handler.addFilter(lambda record: "fields differ: namespace." not in record.getMessage())
            logging.getLogger("terrace").addHandler(handler)
            with probed_names() as probed:
                register(backend, pool)
            notes.write_text(json.dumps([lines, probed]))

        if hidden is not None:
            hide(*hidden)
        TerraceHiCache.register_mem_pool_host = register_and_note
        rig = Rig(folder, node, {"namespace": str(hidden), "kv_form": "exact"}, "bfloat16")
        return max(rig.ask() for _ in range(3))

    notes = tmp_path / "notes"
    assert in_own_process(run, None) == STORED
    (line,), probed = json.loads(notes.read_text())
    assert "On: the cache, hot and cold parts, the check of the weights' contents," in line
    assert "Off" not in line
    for name in chosen(probed, 2):
        cached = in_own_process(run, name)
        (line,), _ = json.loads(notes.read_text())
        assert cached == (0 if "caches nothing" in line else STORED), (name, line)
