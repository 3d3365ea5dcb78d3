"""Computing beside a load with sliding windows, fp8 KV, draft models and LoRA. The oracle is the
same engine before anything is stored."""

import contextlib

import pytest
import torch
from vllm_engine import BLOCK_TOKENS, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from families import beside
from families.engines import ROUNDING, FamilyEngine, slow_node
from vllm_checks import before_next_load, worker_side
from vllm_models import write_adapter, write_eagle, write_eagle3


@contextlib.contextmanager
def even_link(model, request=(), slack=ROUNDING, **arguments):
    with slow_node() as node, FamilyEngine(model, node, beside.OPTIONS, **arguments) as engine:
        engine.request = dict(request)
        link = beside.EvenLink(engine, node, slack)
        link.slow_down_passes()
        yield link


def test_windows_behind_a_local_hit_without_blocks_and_when_they_are_lost(tmp_path, monkeypatch):
    with even_link(write_model(tmp_path, window=64, kv_heads=4)) as link:
        engine, pool = link.engine, link.engine.scheduler.kv_cache_manager.block_pool
        free = pool.get_num_free_blocks()
        engine.ask([link.prompt[:130]], 1)
        link.check_split()
        link.check_stall()

        with monkeypatch.context() as patch:
            patch.setattr(engine.side._engine.blocks, "free_count", lambda: 4)
            gained = link.ask(slowness=1000)
        assert (gained["splits_without_blocks"], gained["blocks_loaded"]) == (1, 24 + 2)

        engine.run_some([{"prompt_token_ids": link.prompt}], steps=20)  # cancels it in its load
        engine.forget()
        windows = engine.side._lookups.stores[-1].namespace
        keys = b"".join(entry.key for entry in windows.list().wait().check().entries)
        before_next_load(engine, lambda: windows.erase(keys).wait())
        assert link.ask(slowness=5)["tokens_computed_beside_loads"] == beside.STORED
        assert pool.get_num_free_blocks() == free


def test_fp8(tmp_path):
    model = write_model(tmp_path, kv_heads=4, layers=8)
    with even_link(model, slack=0.1, kv_cache_dtype="fp8") as link:
        link.check_split()


def test_a_pass_has_the_adapter_of_its_request_beside_a_batch_with_another(tmp_path):
    from vllm import SamplingParams
    from vllm.lora.request import LoRARequest

    own, other = (LoRARequest(f"{n}", n, write_adapter(tmp_path / f"{n}", seed=n)) for n in (1, 2))
    model, adapters = write_model(tmp_path / "model"), {"enable_lora": True, "max_loras": 2}
    with even_link(model, {"lora_request": own}, **adapters) as link:
        engine, short = link.engine.llm.llm_engine, {"prompt_token_ids": [5, 6, 7]}
        (right,) = link.engine.answer([short], 12, lora=other).tokens
        sampling = SamplingParams(temperature=0, max_tokens=12, ignore_eos=True, detokenize=False)
        engine.add_request("other", short, sampling, lora_request=other)
        (request,) = link.engine.scheduler.requests.values()
        link.check_split()
        assert list(request.output_token_ids) == right


def kv_of_draft(engine):
    """Of its last layer, for the prompt that vLLM's own cache has."""
    blocks = engine.scheduler.kv_cache_manager.block_pool.blocks
    by_end = {b.block_hash_num_tokens: b.block_id for b in blocks if b.block_hash is not None}
    layout = worker_side()._caches.groups[0].layout
    ids = [by_end[end] for end in range(BLOCK_TOKENS, beside.STORED + 1, BLOCK_TOKENS)]
    return layout.tensors[layout.plane_of[max(worker_side().loads._late_layers)]][ids]


def write_small_model(folder):
    return {
        "method": "draft_model",
        "model": write_model(folder, layers=2),
        "num_speculative_tokens": 2,
    }


@pytest.mark.parametrize("write_draft", [write_eagle, write_eagle3, write_small_model])
def test_a_pass_computes_the_kv_that_the_speculator_does(tmp_path, write_draft):
    model, seen = (
        write_model(tmp_path / "model", layers=7 if write_draft is write_eagle3 else 4),
        [],
    )
    with even_link(model, speculative_config=write_draft(tmp_path / "draft")) as link:
        link.engine.before_forget = lambda: seen.append(kv_of_draft(link.engine))
        assert link.ask(slowness=1000)["tokens_computed_beside_loads"] == 0
        link.check_split()
    torch.testing.assert_close(*seen, atol=1e-2, rtol=1e-3)
