"""What only a GPU would refuse: arguments that CUDA kernels do not take, and memory that vLLM has
not planned. host_platform applies the kernels' rules in all tests."""

import pathlib

import pytest
import torch
import vllm
from host_platform import cuda_rules
from terrace import doctor
from vllm_checks import engine_on, worker_side
from vllm_engine import write_model
from vllm_reuse import ask, ingest, joined, random_tokens


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    """A Qwen 3, which vLLM runs with its own code and so with its own RoPE."""
    from transformers import AutoConfig, Qwen3Config, Qwen3ForCausalLM

    folder = write_model(tmp_path_factory.mktemp("model"))
    sizes = AutoConfig.from_pretrained(folder).to_diff_dict()
    del sizes["model_type"], sizes["architectures"]
    Qwen3ForCausalLM(Qwen3Config(**sizes)).save_pretrained(folder)
    return folder


def reuse_a_document(engine):
    lead, documents = random_tokens("lead", 45), [random_tokens(n, 70) for n in range(2)]
    ingest(engine, lead, documents[::-1])
    tokens, ranges = joined(lead, documents, [5, 6])
    before = cuda_rules.applied.copy()
    reuse = ask(engine, tokens, {"documents": ranges}, only=[]).reuse
    assert reuse["tokens_loaded"] == 140, reuse
    assert reuse["tokens_repaired"] > 0
    return cuda_rules.applied - before


def test_documents_of_several_kv_heads_follow_the_rules_of_the_kernels(model, own_node):
    with engine_on(own_node, model) as engine:
        assert set(reuse_a_document(engine)) == {
            "rotary_embedding",
            "reshape_and_cache",
            "attention",
        }
        side = worker_side()._extra_passes._documents.placer._side
        k, positions = torch.ones(4, side.shape.heads, side.shape.head_size), torch.arange(4)
        assert side.shape.heads == 2
        before = cuda_rules.applied["rotary_embedding"]
        side.rotated(0, k, positions)
        assert cuda_rules.applied["rotary_embedding"] == before + 1
        # Canaries. The kernels for CPUs take both.
        with pytest.raises(AssertionError, match="num_heads % num_kv_heads"):
            side._around[0].rope(positions, k[:, 0], k.flatten(1))
        by_head = k.transpose(0, 1).contiguous().transpose(0, 1)
        with pytest.raises(AssertionError, match="adjacent"):
            side.write(0, by_head, by_head, positions)


def test_side_passes_take_no_second_workspace(model, own_node, monkeypatch):
    """The Triton backend's builder gets a workspace in the way of FlashInfer's."""
    from vllm.v1.attention.backends.triton_attn import TritonAttentionMetadataBuilder as Builder

    source = (
        pathlib.Path(vllm.__file__).parent / "v1/attention/backends/flashinfer.py"
    ).read_text()
    made, users, build = [], set(), Builder.build

    def get(builder):
        if "workspace" not in vars(builder):
            made.append(torch.zeros(1))
            builder.workspace = made[-1]
        return builder.workspace

    def put(builder, workspace):
        builder.workspace = workspace

    def build_with_workspace(builder, *given, **named):
        get(builder)
        users.add(builder)
        return build(builder, *given, **named)

    for name, method in (("_get_workspace_buffer", get), ("set_workspace_buffer", put)):
        assert f"def {name}(self" in source
        monkeypatch.setattr(Builder, name, method, raising=False)
    monkeypatch.setattr(Builder, "build", build_with_workspace)
    with engine_on(own_node, model) as engine:
        reuse_a_document(engine)
    assert (len(users), len(made)) == (2, 1)


def test_the_doctor_warns_of_the_allocator_that_vllm_refuses(model, node, monkeypatch):
    monkeypatch.setenv("PYTORCH_CUDA_ALLOC_CONF", "expandable_segments:True")
    assert doctor.check_allocator().verdict == "warn"
    with pytest.raises(ValueError, match="enable_cumem_allocator"), engine_on(node, model):
        pass
