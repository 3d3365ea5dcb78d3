"""Computing beside a load with fp8 KV and LoRA, and the plain load of engines that get no side
passes. The oracle is the same engine before anything is stored."""

import contextlib

import pytest
import torch
from vllm_engine import BLOCK_TOKENS, write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from families import beside
from families.engines import ROUNDING, FamilyEngine, slow_node
from families.models import FAMILIES, write_family
from vllm_checks import worker_side
from vllm_models import SIZES, write_adapter, write_eagle, write_eagle3


@contextlib.contextmanager
def even_link(model, request=(), slack=ROUNDING, **arguments):
    with slow_node() as node, FamilyEngine(model, node, beside.OPTIONS, **arguments) as engine:
        engine.request = dict(request)
        link = beside.EvenLink(engine, node, slack)
        if "computing beside loads" in engine.side.features:
            link.slow_down_passes()
        yield link


def check_plain_load(link, why):
    gained = link.ask(slowness=1000)
    assert gained["blocks_loaded"] >= beside.STORED // BLOCK_TOKENS
    assert why in link.engine.side.features.why_off("computing beside loads")


def test_text_in_the_gemma_for_images(tmp_path):
    from transformers import AutoConfig, AutoModelForImageTextToText

    vision = dict(hidden_size=24, intermediate_size=32, num_hidden_layers=1, image_size=32)
    text = SIZES | FAMILIES["Gemma 3"][1]
    config = AutoConfig.for_model(
        "gemma3", text_config=text, vision_config=vision, mm_tokens_per_image=4
    )
    torch.manual_seed(1)
    AutoModelForImageTextToText.from_config(config).save_pretrained(tmp_path)
    with even_link(str(tmp_path), language_model_only=True) as link:
        check_plain_load(link, "sliding windows")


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


def write_with_mtp(folder):
    from safetensors.torch import load_file, save_file

    model = write_family(folder, "DeepSeek V3", num_nextn_predict_layers=1)
    weights = load_file(f"{model}/model.safetensors")
    weights |= {name.replace("layers.1.", "layers.2."): each for name, each in weights.items()}
    own = dict.fromkeys(("enorm", "hnorm", "shared_head.norm"), torch.ones(128))
    own |= dict.fromkeys(("embed_tokens", "shared_head.head"), weights["lm_head.weight"])
    own["eh_proj"] = 0.1 * torch.randn(128, 256)
    weights |= {f"model.layers.2.{name}.weight": each for name, each in own.items()}
    save_file({name: each.clone() for name, each in weights.items()}, f"{model}/model.safetensors")
    return model


def write_with_draft(folder, method):
    """The model, and vLLM's speculative_config."""
    speculation = {"method": method, "num_speculative_tokens": 1}
    if method == "mtp":
        return write_with_mtp(folder), speculation
    model = write_model(folder / "model", layers=7 if method == "eagle3" else 4)
    if method == "draft_model":  # with other heads, so that the group has two namespaces
        return model, speculation | {"model": write_model(folder / "draft", layers=2, kv_heads=1)}
    return model, (write_eagle if method == "eagle" else write_eagle3)(folder / "draft")


@pytest.mark.parametrize("method", ["eagle", "eagle3", "mtp", "draft_model"])
def test_a_load_brings_the_kv_that_the_speculator_has_computed(tmp_path, method):
    (model, speculation), seen = write_with_draft(tmp_path, method), []
    with even_link(model, speculative_config=speculation) as link:
        link.engine.before_forget = lambda: seen.append(kv_of_draft(link.engine))
        check_plain_load(link, "draft models")
        assert link.engine.alone(link.prompt[::-1]).cached == 0
        assert link.engine.alone(link.prompt[::-1]).cached == beside.STORED
    assert torch.equal(*seen[1:])
