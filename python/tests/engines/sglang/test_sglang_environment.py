"""Which environment variables are part of SGLang's identity."""

import host_platform.sglang_device  # noqa: F401 (before sglang)

# isort: split
import pathlib
import re

import pytest
import sglang
import torch
from deadlines import PATIENT
from sglang.srt.runtime_context import get_context
from terrace.engines.sglang.internals.environment import changed_variables
from vllm_reuse import random_tokens

HARMLESS = """
    SGLANG_PORT=tcp://10.0.0.1:80 SGLANG_ROUTER_SERVICE_HOST=a SGLANG_PORT_80_TCP_ADDR=a
    SGLANG_HOST_IP=a SGLANG_DP_RANK=3 SGLANG_RUN_ID=a SGLANG_CACHE_DIR=/a SGLANG_ADMIN_API_KEY=a
    SGLANG_LOGGING_CONFIG_PATH=/a SGLANG_BUILD_COMMIT=a SGLANG_BUILD_URL=a SGLANG_IMAGE_TAG=a
    SGLANG_RUST_BUILD_MODE=never MOONCAKE_LOCAL_HOSTNAME=a CUDA_VISIBLE_DEVICES=1 RANK=1
    SGLANG_DISAGGREGATION_QUEUE_SIZE=9 SGLANG_USE_AITER=false SGLANG_INT4_WEIGHT=0
    SGLANG_CUSTOM_MEM_POOL=NVLINK SGLANG_WEB_SEARCH_PROVIDER=a SGLANG_MM_QUEUE_CAPACITY=9
"""
COUNTED = """
    SGLANG_DSV4_KV_LAYOUT=other SGLANG_USE_HND_KVCACHE=1 SGLANG_USE_FIA_NZ=1 SGL_OF_A_PLUG_IN=a
    SGLANG_INT4_WEIGHT=1 SGLANG_IMAGE_MAX_PIXELS=9 VIDEO_MAX_PIXELS=9 ASCEND_USE_FIA=1
    USE_TRITON_W8A8_FP8_KERNEL=1 SGLANG_EXPERT_PACK_PATH=/a SGLANG_SIMULATE_UNIFORM_EXPERTS=1
"""
# SGLang sets these for some models, and they change the quantization.
SET_AND_COUNTED = """
    SGLANG_DSV4_FP4_DEQUANT SGLANG_FLASHINFER_NVFP4_PER_TOKEN_ACTIVATION SGLANG_MOE_NVFP4_DISPATCH
    SGLANG_FORCE_MXFP8_BLOCK_CONVERT_DENSE
"""
DERIVED = "SGLANG_ENABLE_DETERMINISTIC_INFERENCE SGLANG_DSA_PREFILL_DENSE_ATTN_KV_LEN_THRESHOLD"


def test_only_variables_that_may_change_the_kv_count(monkeypatch):
    for assignment in HARMLESS.split():
        monkeypatch.setenv(*assignment.split("="))
    assert changed_variables({}) == {}
    for assignment in COUNTED.split():
        monkeypatch.setenv(*assignment.split("="))
    assert set(changed_variables({})) == {each.split("=")[0] for each in COUNTED.split()}


def test_a_variable_that_repeats_an_option_does_not_count(monkeypatch):
    monkeypatch.setenv("SGLANG_ENABLE_DETERMINISTIC_INFERENCE", "1")
    assert changed_variables({"enable_deterministic_inference": False})
    assert not changed_variables({"enable_deterministic_inference": True})


def test_each_variable_that_sglang_sets_is_classified(monkeypatch):
    sources = pathlib.Path(sglang.__file__).with_name("srt").rglob("*.py")
    assignment = re.compile(r"envs\.(\w+)\.set\(")
    names = {name for source in sources for name in assignment.findall(source.read_text())}
    assert "SGLANG_ENABLE_TORCH_COMPILE" in names
    for name in names:
        monkeypatch.setenv(name, "other")
    assert set(changed_variables({})) - {*SET_AND_COUNTED.split(), *DERIVED.split()} == set()


@pytest.mark.parametrize("table", ["MUSE_SPARK_ENV_DEFAULTS", "MUSE_SPARK_SM90_ENV_DEFAULTS"])
def test_the_linkers_release_sets_only_harmless_variables_for_muse_spark(monkeypatch, table):
    from sglang.srt.arg_groups import muse_spark_hook

    for variable, value in getattr(muse_spark_hook, table):
        monkeypatch.setenv(variable.name, str(value))
    assert not changed_variables({})


def test_the_linker_loads_no_pages_in_another_order_of_bytes(own_node, monkeypatch):
    """DeepSeek V4.1 keeps its scales behind a page's values, or behind those of each token."""
    from sglang.srt.mem_cache.deepseek_v4_memory_pool import DeepSeekV4TokenToKVPool
    from sglang_tree import Tree, be_the_only_rank

    size = 8192
    prompt = random_tokens(1, 1024)
    sizes = (4, size, size // 4, size // 128, size // 16, size, 256, 256)
    types = (torch.float8_e4m3fn, torch.float32, torch.float32)
    shape = (448, 64, 128, 4, "cpu", False, [0, 2, 1, 1])

    def hit(layout, *, stores=False):
        monkeypatch.setenv("SGLANG_DSV4_KV_LAYOUT", layout)
        with get_context().override_server_args():
            be_the_only_rank()
            pool = DeepSeekV4TokenToKVPool(
                *sizes, *types, *shape, kv_layout=layout, kv_source_layers=[1, 2], full_size=size
            )
            with Tree(pool, size, window=128, endpoints=own_node.endpoint, **PATIENT) as tree:
                if stores:
                    tree.insert(prompt, tree.allocate(len(prompt)))
                    tree.flush()
                return len(tree.hit([*prompt, 5]))

    assert hit("v41", stores=True) == hit("v41") == len(prompt)
    assert hit("v41_new") == 0
