"""A real vLLM that cannot jump computes in side passes while it loads from a real node, and the
self-check guards them. The oracle is the same model in transformers, in float32."""

import contextlib
import time

import pytest
import repair_reference
import terrace
import torch
import transformers
from families import beside
from families.engines import FamilyEngine
from support.waiting import until
from terrace.local_node import LocalNode
from vllm_checks import engine_on, scheduler_of, settle, vllm_log, without_jumps, worker_side
from vllm_engine import BLOCK_TOKENS, import_engine, write_model
from vllm_models import SIZES
from vllm_reuse import ask, ingest, joined, random_tokens

ROUNDING = 1e-3
BLOCKS = 24
STORED = BLOCKS * BLOCK_TOKENS
BLOCK_SECONDS = 0.06  # to load one block of 64 KiB over the slow link


@pytest.fixture(autouse=True)
def _without_jumps():
    with without_jumps():
        yield


class Rig:
    """An engine whose side passes are as slow as the slow link."""

    def __init__(self, engine, model, node):
        self.engine, self.model, self.node = engine, model, node
        self.before_pass = lambda: None
        self.scheduler = scheduler_of(engine).connector._scheduler
        self.scheduler._report_prefill = lambda *_: None  # vLLM's own passes are not slowed
        ask(engine, [5])
        side = worker_side()._extra_passes._parts.side
        run = side.run

        def slow_run(tokens, table, rows, *more):
            self.before_pass()
            time.sleep(len(rows) / BLOCK_TOKENS * BLOCK_SECONDS)
            run(tokens, table, rows, *more)

        side.run = slow_run

    def stored(self, seed):
        tokens = random_tokens(seed, STORED + 9)
        ask(self.engine, tokens)
        settle(self.engine)
        for operation in list(worker_side()._caches.client._operations.values()):
            operation.wait()  # the saves of layer inputs
        return tokens

    def ask(self, tokens, slowness=1, **more):
        """Checks the answer. Returns it, and what the counters have gained."""
        for _ in range(60):  # each report moves the estimate by a limited factor
            self.scheduler._client.report_compute(STORED, BLOCKS * BLOCK_SECONDS * slowness)
        before = self.engine.counters()
        reply = ask(self.engine, tokens, **more)
        assert reply.differs_from(full_prefill(self.model, tokens)) < ROUNDING
        return reply, {k: v - before.get(k, 0) for k, v in self.engine.counters().items()}

    def erase(self, tokens, blocks):
        """With runs, erases those that these blocks end. Returns a function that says
        whether they are stored again."""
        hashes, allocated = [], self.scheduler.allocated

        def noting(request, count):
            allocated(request, count)
            hashes.extend(request.block_hashes)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(self.scheduler, "allocated", noting)
            self.ask(tokens, slowness=1000)
        namespace = self.scheduler._service.groups[0].namespace
        names = [hashes[i] + b"\0\0" for i in blocks]
        keys = namespace.raw_keys(names)
        namespace = namespace.runs or namespace
        namespace.erase(keys)
        until(lambda: not namespace_has(namespace, keys, any), "the blocks are erased", pause=0.01)
        return lambda: namespace_has(namespace, keys, all)


def namespace_has(namespace, keys, which):
    return which(code == 0 for code in namespace.lookup(keys).wait().codes)


@torch.inference_mode()
def full_prefill(model, tokens):
    return model(torch.tensor([tokens]), logits_to_keep=1).logits[0, 0].log_softmax(-1)


def written(folder, kind="Llama", **sizes):
    torch.manual_seed(1)
    config = getattr(transformers, f"{kind}Config")(**SIZES | sizes, head_dim=32)
    model = transformers.AutoModelForCausalLM.from_config(config)
    model.save_pretrained(folder)
    return str(folder), model.eval()


@contextlib.contextmanager
def rig_on(node, folder, options=(), **sizes):
    folder, model = written(folder, **sizes)
    with engine_on(
        node, folder, {"always_load": False, "side_pass": True, **dict(options)}, max_logprobs=-1
    ) as engine:
        yield Rig(engine, model, node)


@pytest.fixture
def slow_node(tmp_path):
    config = tmp_path / "node.toml"
    config.write_text('[[tenant]]\nname = "default"\nbytes_per_s_max = "1MiB"\n')
    with LocalNode("--dram-bytes", "64MiB", "--shm", "false", "--config", str(config)) as node:
        yield node
        node.thaw()


@pytest.mark.parametrize(
    ("options", "erased", "lost"), [({"run_tokens": 0}, [3, 10, 11, 20], 4), ({}, [15], 8)]
)
def test_gaps_are_computed_and_stored_again(own_node, tmp_path, options, erased, lost):
    with rig_on(own_node, tmp_path, options, num_hidden_layers=4, num_key_value_heads=2) as rig:
        tokens = rig.stored(1)
        reply, counts = rig.ask(tokens, slowness=1000)
        assert (counts["blocks_loaded"], counts["tokens_computed_beside_loads"]) == (BLOCKS, 0)
        are_back = rig.erase(tokens, erased)
        ask(rig.engine, tokens[: 2 * BLOCK_TOKENS + 1])  # vLLM's own cache has two blocks
        reply, counts = rig.ask(tokens, slowness=1000, keep_cache=True)
        assert reply.cached == STORED
        assert counts["blocks_loaded"] == BLOCKS - 2 - lost
        assert counts["tokens_computed_beside_loads"] == lost * BLOCK_TOKENS
        assert counts["tokens_loaded"] == counts["blocks_loaded"] * BLOCK_TOKENS
        assert counts["prefill_seconds_saved"] > 0
        settle(rig.engine)
        assert are_back()


def test_the_engine_computes_beside_a_slow_link_and_takes_over(slow_node, tmp_path):
    with rig_on(slow_node, tmp_path, num_hidden_layers=4, num_key_value_heads=2) as rig:
        tokens = rig.stored(1)
        rig.ask(tokens, slowness=1000)  # the client measures the link
        _, counts = rig.ask(tokens)
        assert counts["blocks_loaded"] > 0
        assert counts["tokens_computed_beside_loads"] > 0
        rig.before_pass = slow_node.freeze
        with vllm_log() as lines:
            _, counts = rig.ask(tokens)
        assert counts["blocks_load_failed"] > 0
        assert not [line for line in lines if "DEADLINE_EXCEEDED" in line]
        slow_node.thaw()


def test_without_side_passes_a_request_waits_as_long_as_its_prefill(slow_node, tmp_path):
    options = beside.OPTIONS | {"side_pass": None}
    with FamilyEngine(write_model(tmp_path, window=64), slow_node, options) as engine:
        beside.EvenLink(engine, slow_node).check_bounded_wait()


def test_layerwise_loads_by_layer_unless_a_split_is_faster(slow_node, tmp_path, monkeypatch):
    by_layer, load_named = [], terrace.Client.load_named

    def noting(*arguments, **options):
        by_layer.append(options["by_layer"])
        return load_named(*arguments, **options)

    monkeypatch.setattr(terrace.Client, "load_named", noting)
    options = {"layerwise": True}
    with rig_on(slow_node, tmp_path, options, num_hidden_layers=4, num_key_value_heads=2) as rig:
        tokens = rig.stored(1)
        _, counts = rig.ask(tokens, slowness=1000)
        assert (by_layer, counts["blocks_loaded"]) == ([True], BLOCKS)
        _, counts = rig.ask(tokens)
        assert by_layer == [True]
        assert counts["blocks_loaded"] > 0
        assert counts["tokens_computed_beside_loads"] > 0


def test_a_slow_link_makes_a_multi_head_model_store_and_load_layer_inputs(slow_node, tmp_path):
    with rig_on(slow_node, tmp_path, num_hidden_layers=2, num_key_value_heads=4) as rig:
        tokens = rig.stored(1)
        assert not rig.engine.counters()["blocks_saved_as_inputs"]
        rig.ask(tokens, slowness=1000)  # the client measures the link
        rig.ask(tokens, slowness=0.5)
        tokens = rig.stored(2)
        assert rig.engine.counters()["blocks_saved_as_inputs"] == BLOCKS
        # The node's limit lets small fetches through at once, so they make the link seem fast.
        vars(worker_side()._options)["layer_inputs"] = True
        for _ in range(3):
            rig.ask(tokens, slowness=1000)
        _, counts = rig.ask(tokens, slowness=0.4)
        assert 0 < counts["blocks_loaded_as_inputs"] == counts["blocks_loaded"]
        assert counts["bytes_loaded"] == counts["blocks_loaded"] * (32 << 10)


def test_documents_are_computed_while_their_node_is_frozen(own_node, tmp_path):
    with rig_on(own_node, tmp_path, num_hidden_layers=4, num_key_value_heads=2) as rig:
        lead, documents = random_tokens(0, 20), [random_tokens(i, 100) for i in (1, 2, 3)]
        ingest(rig.engine, lead, documents)
        tokens, ranges = joined(lead, documents, [5, 6])
        work = rig.scheduler.documents.work
        rig.scheduler.documents.work = lambda *given: (own_node.freeze(), work(*given))[1]
        with vllm_log() as lines:
            reply, _ = rig.ask(tokens, params={"documents": ranges})
        assert (reply.reuse["documents_found"], reply.reuse["tokens_computed"]) == (3, 300)
        assert not [line for line in lines if "DEADLINE_EXCEEDED" in line]
        own_node.thaw()


def test_documents_move_in_a_model_with_yarn_and_normalized_keys(node, tmp_path):
    yarn = {"rope_type": "yarn", "factor": 4.0, "original_max_position_embeddings": 1024}
    folder, model = written(
        tmp_path, "Qwen3", num_hidden_layers=3, num_key_value_heads=2,
        rope_parameters=yarn | {"rope_theta": 1e4},
    )  # fmt: skip
    lead, documents = random_tokens(0, 20), [random_tokens(i, 70) for i in (1, 2, 3)]
    tokens, ranges = joined(lead, documents, [5, 6, 7, 8])
    with engine_on(node, folder, max_logprobs=-1) as engine:
        ingest(engine, lead, documents)
        reply = ask(engine, tokens, {"documents": ranges})
    assert reply.reuse["tokens_loaded"] == 210
    expected, _ = repair_reference.next_token(model, tokens, ranges, "query")
    assert reply.differs_from(expected) < ROUNDING


def with_a_wrong_mask(patch):
    """Each run of rows attends to the whole prompt."""
    from vllm.v1.attention import backend

    made = backend.CommonAttentionMetadata
    patch.setattr(
        backend,
        "CommonAttentionMetadata",
        lambda **given: made(**given | {"seq_lens": given["seq_lens"].fill_(given["max_seq_len"])}),
    )


def with_other_internals(patch):
    from vllm.v1.attention import backend

    patch.setattr(backend, "CommonAttentionMetadata", lambda: None)


@pytest.mark.parametrize(
    ("change", "window", "message"),
    [
        (with_a_wrong_mask, None, "the model's outputs differ by"),
        (with_other_internals, None, "the self-check has failed with TypeError"),
        (lambda _: None, 64, "sliding windows, state layers or several KV cache groups"),
    ],
)
def test_without_a_side_pass_an_engine_loads_prefixes(own_node, tmp_path, change, window, message):
    import_engine()  # its modules keep the real internals

    folder, tokens = write_model(tmp_path, window=window), random_tokens(1, 200)
    with contextlib.ExitStack() as stack:
        lines = stack.enter_context(vllm_log())
        with pytest.MonkeyPatch.context() as patch:
            change(patch)
            asked = engine_on(own_node, folder, {"side_pass": True}, max_logprobs=-1)
            first = ask(engine := stack.enter_context(asked), tokens)
        (line,) = [each for each in lines if "Terrace features" in each]
        assert message in line.partition("documents: ")[2]
        settle(engine)
        reply = ask(engine, tokens, {"documents": [[10, 50], [50, 90]]})
    assert message in reply.reuse["error"]
    assert reply.cached == 192
    assert reply.differs_from(first.log_probabilities) < ROUNDING
