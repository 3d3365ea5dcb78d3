"""Documents in engines of other kinds: KV types, block sizes, layouts, adapters and images. Each
engine runs in a process of its own. The oracle is repair_reference.py, in float32."""

import json
import os
import pathlib
import subprocess
import sys

import pytest
import repair_reference
import torch
from conftest import ROOT
from transformers import AutoModelForCausalLM
from vllm_checks import engine_on, forked, worker_side
from vllm_engine import write_model
from vllm_models import SIZES, write_adapter, write_mla_model
from vllm_reuse import ask, ingest, joined, random_tokens, sampling

ROUNDING = 1e-3
LEAD = random_tokens("lead", 45)
DOCUMENTS = [random_tokens(i, length) for i, length in enumerate((170, 45, 96))]
ALL = sum(map(len, DOCUMENTS))
TOKENS, RANGES = joined(LEAD, DOCUMENTS[::-1], random_tokens("question", 12), gap=(255,))
REUSE = {"document_reuse": True}
FP8 = {"dtype": "bfloat16", "kv_cache_dtype": "fp8"}
YARN = {"rope_type": "yarn", "factor": 8.0, "mscale": 1.0, "mscale_all_dim": 1.0, "rope_theta": 1e4}
LIKE_DEEPSEEK_V3 = {
    "q_lora_rank": 64,
    "rope_parameters": YARN | {"original_max_position_embeddings": 512},
}
# It runs with the released package, and this folder's helpers.
RELEASED = """
import json, sys
from vllm_engine import Engine
from vllm_reuse import ingest
import terrace
model, endpoint, lead, documents, package, arguments = json.loads(sys.argv[1])
assert terrace.__file__.startswith(package)
engine = Engine(model, {"endpoints": endpoint, "find_deadline": 10}, **arguments)
ingest(engine, lead, documents)
engine.close()
print("STORED")
"""


def reference(folder, method):
    model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    return repair_reference.next_token(model, TOKENS, RANGES, method)[0]


def mean_difference(reply, expected):
    return float((reply.log_probabilities - expected).abs().mean())


@pytest.mark.parametrize(
    ("block_tokens", "kv_heads", "layout"), [(128, 2, "LBHNC"), (48, 1, "LBNHC"), (16, 4, "BLHNC")]
)
@forked
def test_chunks_arrive_in_blocks_of_any_form(own_node, tmp_path, block_tokens, kv_heads, layout):
    os.environ["VLLM_KV_CACHE_LAYOUT"] = layout
    folder = write_model(tmp_path, kv_heads=kv_heads)
    with engine_on(own_node, folder, REUSE, block_size=block_tokens, max_logprobs=-1) as engine:
        ingest(engine, LEAD, DOCUMENTS)
        reply = ask(engine, TOKENS)
    assert reply.reuse["tokens_loaded"] == ALL
    assert reply.differs_from(reference(folder, "query")) < ROUNDING


def count_workspaces(worker):
    builders = [builder for _, builder in worker_side()._extra_passes._parts.side._builders]
    builders += worker.model_runner.attn_groups[0][0].metadata_builders
    return len({each.chunked_prefill_workspace.data_ptr() for each in builders})


@pytest.mark.parametrize(
    ("config", "ranks"), [({}, 1), (LIKE_DEEPSEEK_V3, 2)], ids=["plain", "yarn on two ranks"]
)
@forked
def test_a_model_with_mla_reuses_documents(own_node, tmp_path, config, ranks):
    folder = write_mla_model(tmp_path, **config)
    model = AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
    with torch.no_grad():
        full = model(torch.tensor([TOKENS])).logits[0, -1].log_softmax(-1)
    assert (reference(folder, "full") - full).abs().max() < ROUNDING
    arguments = {"block_size": 16, "max_logprobs": -1, "attention_backend": "CPU_MLA"}
    with engine_on(own_node, folder, REUSE, tensor_parallel_size=ranks, **arguments) as engine:
        ingest(engine, LEAD, DOCUMENTS)
        assert engine.llm.collective_rpc(count_workspaces) == [1] * ranks
        for method in ("none", "epic", "query"):
            reply = ask(engine, TOKENS, {"repair": method})
            assert reply.reuse["tokens_loaded"] == ALL, reply.reuse
            assert reply.differs_from(reference(folder, method)) < ROUNDING, method
            assert reply.differs_from(full) > 10 * ROUNDING, method
        repaired = ask(engine, TOKENS, {"repair": "cacheblend"})
        assert repaired.reuse["tokens_repaired"] == round(0.15 * ALL)
        assert ask(engine, TOKENS, {"amount": 100}).differs_from(full) < ROUNDING
        assert ask(engine, TOKENS, {"documents": []}).differs_from(full) < ROUNDING


def check_rounded(engine, folder, reply):
    """8 bits change the answer of a random model. Moved documents must add little to that."""
    rounding = mean_difference(ask(engine, TOKENS, {"documents": []}), reference(folder, "full"))
    assert reply.reuse["tokens_loaded"] == ALL
    assert mean_difference(reply, reference(folder, "none")) < 2 * rounding
    assert mean_difference(reply, reference(folder, "full")) > 2 * rounding


@forked
def test_documents_have_the_type_of_the_cache(own_node, tmp_path):
    folder = write_model(tmp_path, layers=2)
    with engine_on(own_node, folder, REUSE, max_logprobs=-1, **FP8) as engine:
        ingest(engine, LEAD, DOCUMENTS)
        chunks = 6 + 2 + 3
        chunk_bytes = 32 * (2 * 2 * 2 * 32 + 4)  # layers, K and V, heads, head size; the token id
        assert engine.counters()["bytes_saved"] == chunks * chunk_bytes
        assert ask(engine, TOKENS, {"repair_anew": True}).reuse["tokens_repaired"]
        check_rounded(engine, folder, ask(engine, TOKENS, {"repair": "none"}))


def ingest_with_the_release(model, node, folder, arguments):
    folder.mkdir()
    archive = subprocess.check_output(["git", "-C", ROOT, "archive", "d09cd36:python", "terrace"])
    subprocess.run(["tar", "-xC", folder], input=archive, check=True)
    path = os.pathsep.join(map(str, [folder, pathlib.Path(__file__).parents[2]]))
    given = json.dumps([model, node.endpoint, LEAD, DOCUMENTS, str(folder), arguments])
    command = [sys.executable, "-c", RELEASED, given]
    environment = os.environ | {"PYTHONPATH": path}
    run = subprocess.run(command, env=environment, cwd=folder, capture_output=True, check=False)
    assert b"STORED" in run.stdout, run.stderr.decode()[-3000:]


@pytest.mark.parametrize("arguments", [{}, FP8], ids=["float32", "fp8"])
@forked
def test_documents_of_the_last_release_keep_their_hits(own_node, tmp_path, arguments):
    """That release stored them in the model's type, and had no index."""
    folder = write_model(tmp_path / "model", layers=2)
    ingest_with_the_release(folder, own_node, tmp_path / "release", arguments)
    with engine_on(own_node, folder, REUSE, max_logprobs=-1, **arguments) as engine:
        reply = ask(engine, TOKENS, {"documents": RANGES, "repair": "none"})
        assert ask(engine, [5, *TOKENS]).reuse["documents_found"] == 0
        if arguments:
            check_rounded(engine, folder, reply)
        else:
            assert reply.reuse["tokens_loaded"] == ALL
            assert reply.differs_from(reference(folder, "none")) < ROUNDING
        assert ingest(engine, LEAD, DOCUMENTS)["tokens_computed"] == (ALL if arguments else 0)
        assert ask(engine, [6, *TOKENS]).reuse["tokens_loaded"] == ALL


@forked
def test_a_request_without_an_adapter_reuses_documents_beside_one_with(own_node, tmp_path):
    from vllm.lora.request import LoRARequest

    folder = write_model(tmp_path / "model")
    adapter = LoRARequest("one", 1, write_adapter(tmp_path / "adapter", 1))
    arguments = {"enable_lora": True, "dtype": "bfloat16", "max_logprobs": -1}
    with engine_on(own_node, folder, REUSE, **arguments) as engine:
        ingest(engine, LEAD, DOCUMENTS)
        alone = ask(engine, TOKENS, {"repair_anew": True})
        adapted = ask(engine, TOKENS, lora=adapter)
        assert (adapted.reuse["error"], adapted.reuse["exact"]) == ("it has a LoRA adapter", True)
        front = engine.llm.llm_engine
        running = {"prompt_token_ids": LEAD}
        front.add_request("adapted", running, sampling(max_tokens=900), lora_request=adapter)
        front.step()
        how = sampling({"repair_anew": True}, logprobs=-1)
        front.add_request("plain", {"prompt_token_ids": TOKENS}, how)
        while not (outputs := [each for each in front.step() if each.request_id == "plain"]):
            pass
        front.abort_request(["adapted"])
    assert outputs[0].kv_transfer_params["reuse"]["tokens_loaded"] == ALL
    logprobs = sorted(outputs[0].outputs[0].logprobs[0].items())
    beside = torch.tensor([each.logprob for _, each in logprobs])
    assert mean_difference(alone, beside) < 0.1 * mean_difference(adapted, beside)


@forked
def test_a_text_request_to_a_model_for_images_reuses_documents(own_node, tmp_path):
    from transformers import Mistral3Config, Mistral3ForConditionalGeneration, MistralForCausalLM

    heads = {"num_key_value_heads": 2, "head_dim": 32, "sliding_window": None}
    text = dict(SIZES, model_type="mistral", num_hidden_layers=2, **heads)
    vision = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1, "head_dim": 32}
    vision |= {"model_type": "pixtral", "num_attention_heads": 1}
    torch.manual_seed(1)
    whole = Mistral3ForConditionalGeneration(Mistral3Config(text_config=text, vision_config=vision))
    whole.save_pretrained(tmp_path)
    language = MistralForCausalLM(whole.config.text_config)
    language.model = whole.model.language_model
    language.lm_head = whole.lm_head
    arguments = {"language_model_only": True, "max_logprobs": -1}
    with engine_on(own_node, str(tmp_path), REUSE, **arguments) as engine:
        assert worker_side()._extra_passes._engine.config.model_config.is_multimodal_model
        ingest(engine, LEAD, DOCUMENTS)
        reply = ask(engine, TOKENS)
    expected, _ = repair_reference.next_token(language, TOKENS, RANGES, "query")
    assert reply.reuse["tokens_loaded"] == ALL
    assert reply.differs_from(expected) < ROUNDING
