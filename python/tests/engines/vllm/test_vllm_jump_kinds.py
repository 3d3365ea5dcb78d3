"""Real engines of each kind jump. The oracle is the same engine before anything is stored."""

import contextlib
from unittest import mock

import pytest
import torch
import vllm_engine  # noqa: F401 - sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from families import jump
from families.engines import ROUNDING, FamilyEngine, check, new_node
from families.models import FAMILIES, write_family
from matrix.server import Server
from slow_link import SlowLink
from terrace.engines.vllm.internals import needs
from vllm_checks import PATIENT, forked, worker_side
from vllm_engine import BLOCK_TOKENS, write_model
from vllm_models import SIZES, write_adapter, write_eagle, write_eagle3, write_state_model
from vllm_pictures import write_llava
from vllm_reuse import random_tokens, sampling


@contextlib.contextmanager
def even_link(model, request=(), slack=ROUNDING, prompt=None, **arguments):
    with (
        new_node() as node,
        FamilyEngine(model, node, jump.OPTIONS, **jump.ARGUMENTS | arguments) as engine,
    ):
        engine.request = dict(request)
        yield jump.EvenLink(engine, node, slack, prompt)


@pytest.mark.parametrize("ranks", ["tensor_parallel_size", "pipeline_parallel_size"])
@forked
def test_two_ranks(tmp_path, ranks):
    with even_link(write_model(tmp_path, window=64), **{ranks: 2}) as link:
        link.check_jump()
        link.check_stall()


@pytest.mark.parametrize("event", ["cancel", "reset", "priority"])
@forked
def test_a_state_model_meets_an_event_during_a_jump(tmp_path, event):
    with even_link(write_state_model(tmp_path), scheduling_policy="priority") as link:
        engine, scheduler, seen = link.engine, link.engine.scheduler, []
        core, prompt = engine.llm.llm_engine, {"prompt_token_ids": link.prompt}
        step = core.step

        def disturbing():
            if engine.side._jumps.loads and len(seen) < 3:
                seen.append(event)
            if len(seen) == 3:  # some pieces have arrived
                seen.append("done")
                if event == "cancel":
                    core.abort_request(["first"])
                elif event == "reset":
                    assert scheduler.reset_prefix_cache(reset_running_requests=True)
                else:
                    urgent = {"prompt_token_ids": link.prompt[::-1]}
                    core.add_request("urgent", urgent, sampling(), priority=-1)
            return step()

        core.step = disturbing
        if event == "cancel":  # the checked request waits for this one's jump
            core.add_request("first", prompt, sampling())
        _, gained, _ = link.ask()
        assert seen[-1] == "done"
        assert gained["loads_with_jump"] == 1 + (event == "cancel")
        assert engine.pool.get_num_free_blocks() == len(engine.pool.blocks) - 1


@pytest.mark.timed
@forked
def test_two_data_parallel_ranks_of_a_server(tmp_path):
    """A server hides its steps, so this link is real. The ranks of a mixture of experts step
    together. On the test platform they exchange no tokens, so each is its own oracle."""
    model, prompts = write_family(tmp_path, "Qwen3-MoE"), [random_tokens(n, 3849) for n in (1, 2)]
    arguments = {"dtype": "float32", "data_parallel_size": 2, "max_model_len": 4096}
    with SlowLink("--dram-bytes", "256MiB") as link:
        options = {"endpoints": link.endpoint, "find_deadline": PATIENT["find_deadline"]}
        server = Server(model, options, arguments | jump.ARGUMENTS)
        server.ask(prompts[0], 1, 1)  # the first prefill is slower
        right = server.ask(prompts[1], 1, 1)
        link.set_rate(server.counter("bytes_saved") / 2 / (prefill := server.seconds))
        for _ in range(6):  # until the client has measured the link
            jumps = server.counter("loads_with_jump")
            check(said := server.ask(prompts[1], 1, 1), right)
            print(f"prefill {prefill:.2f} s; {said.cached} tokens cached, {server.seconds:.2f} s")
            has_jumped = server.counter("loads_with_jump") > jumps and said.cached >= 1024
        assert has_jumped
        assert not server.counter("unexpected_errors")


@pytest.mark.parametrize("is_chunked", [True, False])
@forked
def test_three_images(tmp_path, is_chunked):
    from PIL import Image

    words = " ".join(f"w{token}" for token in random_tokens(1, 325) if token != 300)
    images = [Image.new("RGB", (64, 64), colour) for colour in ("red", "green", "blue")]
    prompt = {"prompt": " <image> ".join([words] * 4), "multi_modal_data": {"image": images}}
    arguments = {"skip_tokenizer_init": False, "limit_mm_per_prompt": {"image": 3}}
    arguments |= {} if is_chunked else {"disable_chunked_mm_input": True}
    with even_link(write_llava(tmp_path), prompt=prompt, **arguments) as link:
        scheduler, ends = link.engine.scheduler, []
        after = scheduler._update_after_schedule

        def noting(step):
            after(step)
            for request in map(scheduler.requests.get, step.num_scheduled_tokens):
                places = (each.mm_position for each in request.mm_features)
                ends.extend(0 < request.num_computed_tokens - p.offset < p.length for p in places)

        scheduler._update_after_schedule = noting
        link.check_jump()
        assert any(ends) == is_chunked, "whether a step has ended inside an image"


@forked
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
        link.check_jump()


@forked
def test_fp8(tmp_path):
    with even_link(write_model(tmp_path, kv_heads=4), slack=0.1, kv_cache_dtype="fp8") as link:
        link.check_jump()


@forked
def test_a_request_with_an_adapter_beside_a_batch_with_another(tmp_path):
    from vllm.lora.request import LoRARequest

    own, other = (LoRARequest(f"{n}", n, write_adapter(tmp_path / f"{n}", seed=n)) for n in (1, 2))
    model, adapters = write_model(tmp_path / "model"), {"enable_lora": True, "max_loras": 2}
    with even_link(model, {"lora_request": own}, **adapters) as link:
        link.check_jump()
        engine, short = link.engine.llm.llm_engine, {"prompt_token_ids": [5, 6, 7]}
        (right,) = link.engine.answer([short], 12, lora=other).tokens
        engine.add_request("other", short, sampling(max_tokens=12), lora_request=other)
        (request,) = link.engine.scheduler.requests.values()
        with mock.patch("terrace.engines.core.load_rule.GPU_PRICE_MAX", 0):  # so that it jumps
            said, gained, _ = link.ask()
        assert (gained["loads_with_jump"], said.cached > 0) == (1, True)
        assert list(request.output_token_ids) == right


def kv_of_draft(engine):
    """Of its last layer, for the prompt that vLLM's own cache has."""
    blocks = engine.scheduler.kv_cache_manager.block_pool.blocks
    by_end = {b.block_hash_num_tokens: b.block_id for b in blocks if b.block_hash is not None}
    layout = worker_side()._caches.groups[0].layout
    ids = [by_end[end] for end in range(BLOCK_TOKENS, jump.STORED + 1, BLOCK_TOKENS)]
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
@forked
def test_a_load_and_a_jump_bring_the_kv_that_the_speculator_has_computed(tmp_path, method):
    (model, speculation), seen = write_with_draft(tmp_path, method), []
    with even_link(model, speculative_config=speculation) as link:
        link.engine.before_forget = lambda: seen.append(kv_of_draft(link.engine))
        link.check_jump()
        with mock.patch.dict(link.engine.side.features.off, {needs.LOADS: "it computes"}):
            assert link.ask()[0].cached == 0
    loaded, jumped, computed = seen
    assert torch.equal(loaded, computed)
    assert torch.allclose(jumped, computed, atol=ROUNDING)  # its steps end at other tokens
