"""Engines as users have them: compiled, warmed up, in bfloat16, with vLLM's own block size. The
oracle is the same engine without a connector. tools/gpu-check --vllm runs this file on a GPU."""

import os

import pytest
import vllm_engine  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from families import jump
from families.engines import FamilyEngine, check, new_node
from families.models import write_family
from matrix.processes import in_own_process
from oracle_cache import remembered
from vllm_checks import PATIENT
from vllm_reuse import ask, ingest, joined, random_tokens
from vllm_watch import watched_model

IS_LONG = bool(os.environ.get("TERRACE_LONG_RUN"))
OTHERS = ("Llama", "Qwen3", "Qwen3-MoE", "Qwen3-Next", "Gemma 3", "DeepSeek V3")
DEFAULTS = dict.fromkeys(PATIENT)
PROMPT, TOKENS = random_tokens(1, 300), 16
ONE_GROUP = {"disable_hybrid_kv_cache_manager": True}


@pytest.fixture(autouse=True)
def _imported(tmp_path, monkeypatch):
    monkeypatch.setenv("VLLM_CACHE_ROOT", str(tmp_path / "cache"))
    vllm_engine.import_engine()


def compiled(folder, node=None, options=DEFAULTS, **arguments):
    from vllm.compilation.counter import compilation_counter as counter

    usual = {"dtype": "bfloat16", "enforce_eager": False, "block_size": None, "max_model_len": 512}
    engine = FamilyEngine(folder, node, options, **usual | arguments)
    has_graphs = engine.llm.llm_engine.vllm_config.compilation_config.cudagraph_mode.name != "NONE"
    assert counter.num_backend_compilations or counter.num_aot_artifacts_loaded or has_graphs
    return engine


def alone(folder, arguments):
    """The answer, and that after a hit in vLLM's own cache."""
    with compiled(folder, **arguments) as engine:
        return [engine.ask([PROMPT], TOKENS)[0] for _ in range(2)]


def with_defaults(folder, computed, hit):
    with new_node() as node, watched_model() as watch, compiled(folder, node) as engine:
        check(engine.alone(PROMPT, TOKENS), computed, 0)
        for _ in range(20):  # on a busy machine, a lookup or a load misses its default deadline
            said, gained = engine.gained(engine.alone, PROMPT, TOKENS)
            if said.cached == hit.cached and not gained["blocks_load_failed"]:
                break
        assert said.cached == hit.cached > 0
        check(said, hit, 0)
        assert (watch.calls_by_connector, watch.changed_tensors()) == (0, [])


@pytest.mark.parametrize("family", ["gpt-oss", *(OTHERS if IS_LONG else ())])
def test_the_default_connector_changes_no_token_and_no_tensor(tmp_path, family):
    sizes = {"num_hidden_layers": 2} if family == "gpt-oss" else {}
    folder = in_own_process(lambda: write_family(tmp_path / "model", family, **sizes))
    in_own_process(with_defaults, folder, *in_own_process(remembered, alone, folder, {}))


def with_a_slow_link(folder):
    sizes = jump.ARGUMENTS | {"max_model_len": jump.STORED + 64}
    with new_node() as node, watched_model() as watch:
        with compiled(folder, node, jump.OPTIONS, **sizes) as engine:
            jump.EvenLink(engine, node, slack=0.3).check_jump()  # its steps end at other tokens
        assert watch.calls_by_connector == 0


@pytest.mark.parametrize("family", ["gpt-oss", *(OTHERS if IS_LONG else ())])
def test_a_compiled_engine_jumps(tmp_path, family):
    sizes = {"num_hidden_layers": 2} if family == "gpt-oss" else {}
    folder = in_own_process(lambda: write_family(tmp_path / "model", family, **sizes))
    in_own_process(with_a_slow_link, folder)


def with_side_passes(folder, computed):
    """Returns why documents are off."""
    options = {"side_pass": True}
    with (
        new_node() as node,
        watched_model() as watch,
        compiled(folder, node, options, **ONE_GROUP) as engine,
    ):
        check(engine.alone(PROMPT, TOKENS), computed, 0)
        if "documents" in engine.side.features:
            lead, documents = PROMPT[:20], [PROMPT[20:90], PROMPT[90:160]]
            ingest(engine, lead, documents)
            tokens, ranges = joined(lead, documents[::-1], [5])
            assert ask(engine, tokens, {"documents": ranges}, only=[]).reuse["tokens_loaded"] == 140
        assert watch.calls_by_connector
        assert not watch.changed_tensors()
        return engine.side.features.why_off("documents")


if IS_LONG:

    @pytest.mark.parametrize("family", ["gpt-oss", "Llama", "Qwen3"])
    def test_side_passes_leave_a_compiled_model_as_it_was(tmp_path, family):
        """With one KV cache group, only its RoPE table keeps gpt-oss from side passes."""
        folder = in_own_process(lambda: write_family(tmp_path / "m", family, num_hidden_layers=2))
        computed, _ = in_own_process(remembered, alone, folder, ONE_GROUP)
        why = in_own_process(with_side_passes, folder, computed)
        assert "rotary_emb.cos_sin_cache" in why if family == "gpt-oss" else not why, why
