"""SGLang's calls and its need for memory while the linker's saves are pending. The oracle is the
same SGLang without the linker."""

from sglang_engine import Engine, linker, write_model  # before sglang

# isort: split
import concurrent.futures
import contextlib
import functools
import shutil

import pytest
import terrace
import torch
from deadlines import PATIENT
from matrix.processes import FORK, in_own_process
from safetensors.torch import load_file, save_file
from sglang.srt.managers import io_struct
from sglang.srt.managers.scheduler import Scheduler
from sglang.srt.managers.scheduler_components.idle_sleeper import IdleSleeper
from sglang.srt.model_executor.model_runner_components import weight_updater
from sglang.srt.platforms import current_platform
from sglang_saves import HeldSaves, MemorySaver
from support.ports import free_port
from support.waiting import until
from terrace.engines.sglang.linker import saves
from vllm_reuse import random_tokens

PROMPT_TOKENS = 200
WEIGHT = "model.layers.0.self_attn.v_proj.weight"


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return functools.cache(
        lambda kind: in_own_process(write_model, tmp_path_factory.mktemp(kind), kind)
    )


def prompt_of(number):
    return [3 + number, *random_tokens(number, PROMPT_TOKENS - 1)]


def assert_equal(answers, right):
    wrong = [
        i for i, pair in enumerate(zip(answers, right, strict=True)) if not pair[0].equals(pair[1])
    ]
    assert not wrong


def succeed(reply):
    assert reply[0] if isinstance(reply, tuple) else reply.success, reply


def flush(engine):
    succeed(engine.sglang.flush_cache())


def release_memory(engine):
    engine.sglang.release_memory_occupation()  # a refusal raises
    engine.sglang.resume_memory_occupation()


def while_paused(mode, call, engine):
    engine.call("pause_generation", io_struct.PauseGenerationReqInput(mode=mode))
    call(engine)
    engine.call(
        "continue_generation", io_struct.ContinueGenerationReqInput(torch_empty_cache=False)
    )


def checkpoint(engine):
    succeed(engine.sglang.checkpoint_prepare("retract"))
    assert engine.sglang.checkpoint_state().state == io_struct.CheckpointState.PREPARED
    succeed(engine.sglang.checkpoint_restore())


def open_and_close_session(engine):
    engine.sglang.close_session(engine.sglang.open_session(1000))


def abort(engine):
    engine.sglang.tokenizer_manager.abort_request(abort_all=True)


def detach_and_attach(engine):
    if engine.sglang.server_args.enable_unified_cache_external_linker:
        succeed(engine.call("update_cache_linker", False))
        succeed(engine.call("update_cache_linker", True))


# Each call, and its message that must meet a pending save.
CALLS = [
    (flush, "FlushCacheReqInput"),
    (release_memory, "ReleaseMemoryOccupationReqInput"),
    (functools.partial(while_paused, "in_place", flush), "FlushCacheReqInput"),
    (functools.partial(while_paused, "abort", flush), "FlushCacheReqInput"),
    (functools.partial(while_paused, "retract", release_memory), "ReleaseMemoryOccupationReqInput"),
    (functools.partial(while_paused, "retract", abort), "ContinueGenerationReqInput"),
    (detach_and_attach, "UpdateCacheLinkerReqInput"),
    (checkpoint, "CheckpointReqInput"),
    (open_and_close_session, "CloseSessionReqInput"),
    (abort, "AbortReq"),
]


def answers_after_calls(engine, calls, held=None):
    """Each call follows an answer at once. Returns the next answers to the same prompts."""
    answers = []
    for number, (call, message) in enumerate(calls):
        with held.until(message) if held else contextlib.nullcontext():
            engine.ask(prompt_of(number), flush=False)
            call(engine)
            engine.flush()
        answers.append(engine.ask(prompt_of(number)))
    return answers


@pytest.mark.parametrize(("kind", "ranks", "stored"), [("dense", 1, 199), ("gdn", 2, 192)])
def test_each_call_succeeds_and_the_pending_save_is_stored(model, own_node, kind, ranks, stored):
    folder = model(kind)

    def serve(node=None):
        memory = MemorySaver()
        held = node and HeldSaves(node)
        options = linker(node.endpoint, **PATIENT) if node else {}
        engine = Engine(folder, enable_memory_saver=True, tp_size=ranks, **options)
        answers = answers_after_calls(engine, CALLS, held)
        assert memory.releases.value >= 3
        assert memory.bad_reads.value == 0
        return answers

    right = in_own_process(serve)
    answers = in_own_process(serve, serves=own_node)
    assert_equal(answers, right)
    assert [each.cached for each in answers] == [stored] * len(CALLS)


class Trainer:
    """Each update gives the model weights that it has not had before."""

    def __init__(self, folder, copies):
        self._folder = folder
        self._copies = copies
        self._weights = load_file(f"{folder}/model.safetensors")
        # The transports of these two updates need a GPU. SGLang's scheduler runs as it is.
        weight_updater.WeightUpdater.update_weights_from_ipc = lambda updater, _: (
            updater.load_weights_from_distributed(self._changed(1))
        )
        handlers = {"test": lambda **_: self._changed(2)}
        current_platform.get_weight_update_handlers = lambda: handlers
        self.calls = [
            (self.from_disk, "UpdateWeightFromDiskReqInput"),
            (self.from_tensor, "UpdateWeightsFromTensorReqInput"),
            (self.from_distributed, "UpdateWeightsFromDistributedReqInput"),
            (self.from_ipc, "UpdateWeightsFromIPCReqInput"),
            (self.from_plugin, "PluginWeightUpdateReqInput"),
            (self.without_flush, "UpdateWeightsFromTensorReqInput"),
        ]

    def _changed(self, shift):
        return [(WEIGHT, self._weights[WEIGHT].roll(shift, 0))]

    @contextlib.contextmanager
    def _session(self, engine):
        succeed(engine.sglang.begin_weight_update())
        yield
        succeed(engine.sglang.end_weight_update())

    def join(self, engine):
        port = free_port()
        with concurrent.futures.ThreadPoolExecutor() as thread:
            group = thread.submit(
                weight_updater.init_custom_process_group,
                backend="gloo",
                init_method=f"tcp://127.0.0.1:{port}",
                world_size=2,
                rank=0,
                group_name="trainer",
            )
            succeed(
                engine.sglang.init_weights_update_group("127.0.0.1", port, 1, 2, "trainer", "gloo")
            )
        self._group = group.result()

    def from_disk(self, engine):
        folder = shutil.copytree(self._folder, self._copies / "trained", dirs_exist_ok=True)
        weights = self._weights | dict(self._changed(3))
        save_file(weights, folder / "model.safetensors", {"format": "pt"})
        succeed(engine.sglang.update_weights_from_disk(str(folder)))

    def from_tensor(self, engine):
        with self._session(engine):
            succeed(engine.sglang.update_weights_from_tensor(self._changed(4)))

    def without_flush(self, engine):
        with self._session(engine):
            succeed(engine.sglang.update_weights_from_tensor(self._changed(5), flush_cache=False))

    def from_distributed(self, engine):
        ((name, weight),) = self._changed(6)
        sent = self._group.broadcast(weight, 0)
        with self._session(engine):
            update = engine.sglang.update_weights_from_distributed
            succeed(update([name], [weight.dtype], [list(weight.shape)], "trainer"))
        sent.wait()

    def from_ipc(self, engine):
        succeed(engine.sglang.update_weights_from_ipc({}))

    def from_plugin(self, engine):
        with self._session(engine):
            message = io_struct.PluginWeightUpdateReqInput(handler="test", payload={})
            succeed(engine.call("plugin_weight_update", message))


def test_each_update_succeeds_and_the_pending_save_keeps_its_keys(model, own_node, tmp_path):
    folder = model("dense")
    ours = linker(own_node.endpoint, **PATIENT)

    def train(options, node=None):
        trainer = Trainer(folder, tmp_path)
        held = node and HeldSaves(node)
        engine = Engine(folder, **options)
        trainer.join(engine)
        return answers_after_calls(engine, trainer.calls, held)

    def untrained(options):
        return Engine(folder, **options).ask_all([prompt_of(0), prompt_of(1)])

    right = in_own_process(train, {})
    answers = in_own_process(train, ours, serves=own_node)
    assert_equal(answers, right)
    assert not any(each.cached for each in answers)
    old = in_own_process(untrained, ours)
    assert_equal(old, in_own_process(untrained, {}))
    assert not old[0].equals(right[0])
    assert [each.cached for each in old] == [PROMPT_TOKENS - 1, 0]


@pytest.mark.timed
def test_an_update_succeeds_with_default_deadlines_and_a_frozen_node(model, own_node, tmp_path):
    folder = model("dense")

    def train(node=None):
        calls = Trainer(folder, tmp_path).calls[:1]
        held = node and HeldSaves(node, thaws=False)
        engine = Engine(folder, **(linker(node.endpoint) if node else {}))
        return answers_after_calls(engine, calls, held)

    assert_equal(in_own_process(train, serves=own_node), in_own_process(train))


def without_pinning(create):
    """SGLang's LoRA layers ask for pinned memory, which needs a GPU."""
    return lambda *given, **how: create(*given, **how | {"pin_memory": False})


def test_a_lora_adapter_is_replaced_during_a_save_of_its_kv(model, own_node):
    folder = model("dense")
    outputs, inputs = load_file(f"{folder}/model.safetensors")[WEIGHT].shape
    config = {"peft_type": "LORA", "r": 8, "lora_alpha": 8, "target_modules": ["q_proj", "v_proj"]}
    lora = {
        "enable_lora": True,
        "max_lora_rank": 8,
        "lora_backend": "torch_native",
        "lora_target_modules": config["target_modules"],
    }

    def load(engine, seed):
        torch.manual_seed(seed)
        tensors = {}
        for module, rows in (("q_proj", inputs), ("v_proj", outputs)):
            name = f"base_model.model.model.layers.0.self_attn.{module}"
            tensors[f"{name}.lora_A.weight"] = torch.randn(8, inputs) / 8
            tensors[f"{name}.lora_B.weight"] = torch.randn(rows, 8) / 8
        succeed(engine.sglang.load_lora_adapter_from_tensors("style", tensors, config))

    def serve(node=None):
        torch.tensor = without_pinning(torch.tensor)
        torch.zeros = without_pinning(torch.zeros)
        held = node and HeldSaves(node)
        engine = Engine(folder, **lora, **(linker(node.endpoint, **PATIENT) if node else {}))
        ask = functools.partial(engine.ask, prompt_of(0), lora_path="style")
        load(engine, 1)
        with held.until("LoadLoRAAdapterFromTensorsReqInput") if held else contextlib.nullcontext():
            first = ask(flush=False)
            succeed(engine.sglang.unload_lora_adapter("style"))
            load(engine, 2)
            engine.flush()
        return [first, ask(), ask()]

    right = in_own_process(serve)
    answers = in_own_process(serve, serves=own_node)
    assert not right[0].equals(right[1])
    assert_equal(answers, right)
    assert [each.cached for each in answers] == [0, 0, PROMPT_TOKENS - 1]


def test_a_shutdown_stores_the_pending_save(model, own_node):
    folder = model("dense")
    options = linker(own_node.endpoint, **PATIENT)

    def serve(node):
        held = HeldSaves(node)
        released = FORK.Event()
        release = Scheduler.release_host_resources

        def release_and_note(scheduler):
            release(scheduler)
            released.set()

        Scheduler.release_host_resources = release_and_note
        engine = Engine(folder, **options)
        with held.until("ShutdownReq"):
            answer = engine.ask(prompt_of(0), flush=False)
            engine.sglang.tokenizer_manager._dispatch_to_scheduler(io_struct.ShutdownReq())
            until(released.is_set, "the scheduler has ended")
        return answer

    computed = in_own_process(serve, serves=own_node)
    loaded = in_own_process(lambda: Engine(folder, **options).ask(prompt_of(0)))
    assert loaded.equals(computed)
    assert loaded.cached == PROMPT_TOKENS - 1


def test_saves_start_before_an_idle_engine_sleeps(model, own_node, monkeypatch):
    folder = model("dense")
    monkeypatch.setattr(saves, "_IDLE_WAIT_SECONDS", 600)

    def serve():
        started = FORK.Value("i")
        start = saves.Saves._start

        def count_and_start(*given):
            started.value += 1
            start(*given)

        saves.Saves._start = count_and_start
        IdleSleeper.maybe_sleep = lambda sleeper: sleeper.poller.poll()  # until the next request
        engine = Engine(folder, **linker(own_node.endpoint, **PATIENT))
        for number in range(10):
            engine.ask(prompt_of(number), tokens=1, flush=False)
            until(lambda count=number + 1: started.value == count, "the save has started")

    in_own_process(serve)


class StuckSave:
    """A real save that needs its pages until it is cancelled, as with a full staging buffer."""

    def __init__(self, operation, cancelled):
        self.wait = operation.wait
        self._cancelled = cancelled
        self.done = self.gathered = False

    def cancel(self):
        self.wait()
        self._cancelled.value += 1
        self.done = self.gathered = True


def serve_with_stuck_saves(folder, options, prompts, lengths, endpoint=None):
    """Only a lack of room ends a save, because load_deadline is ten minutes."""
    cancelled = FORK.Value("i")
    save = terrace.Client.save_named
    terrace.Client.save_named = lambda *given, **how: StuckSave(save(*given, **how), cancelled)
    ours = linker(endpoint, load_deadline=600) if endpoint else {}
    engine = Engine(folder, **options, **ours)
    sampling = [{"temperature": 0, "max_new_tokens": each} for each in lengths]
    said = engine.sglang.generate(input_ids=prompts, sampling_params=sampling)
    assert cancelled.value or not endpoint
    return [(each["output_ids"], each["meta_info"]["finish_reason"]["type"]) for each in said]


# The model, SGLang's options, and the lengths of the answers.
SHORTAGES = {
    "states": (
        "gdn",
        {"max_mamba_cache_size": 40, "max_total_tokens": 16384, "prefill_max_requests": 1},
        [1] * 45,
    ),
    "admission": ("dense", {"max_total_tokens": 300}, [4, 4, 4]),
    "decode": (
        "dense",
        {"max_total_tokens": 512, "schedule_conservativeness": 0.01, "prefill_max_requests": 1},
        [200, 4],
    ),
    "chunks": (
        "window",
        {
            "max_total_tokens": 512,
            "page_size": 16,
            "chunked_prefill_size": 32,
            "swa_full_tokens_ratio": 0.5,
        },
        [30, 4, 60, 4],
    ),
}


@pytest.mark.parametrize("shortage", SHORTAGES)
def test_saves_give_up_the_memory_that_requests_need(model, own_node, shortage):
    kind, options, lengths = SHORTAGES[shortage]
    prompts = [prompt_of(number) for number in range(len(lengths))]
    serve = functools.partial(serve_with_stuck_saves, model(kind), options, prompts, lengths)
    right = in_own_process(serve)
    assert all(reason != "abort" for _, reason in right)
    assert in_own_process(serve, own_node.endpoint) == right
