"""Each of vLLM's cache managers is supported, or declined for a reason."""

import inspect
import pathlib
import re
import types

import pytest

pytest.importorskip("vllm", reason="run it with tools/check-engines")
import vllm
from terrace.engines.core.features import Refusal
from terrace.engines.vllm.internals.groups import SUPPORTED_MANAGERS, rule_of
from vllm.v1.core import single_type_kv_cache_manager as managers

DECLINED = {
    "RSWAManager": "an answer's KV depends on where its prompt has ended",
    "SinkFullAttentionManager": "its sink blocks are in no request's table",
    "CrossAttentionManager": "vLLM caches no prefix of a model with an encoder",
    "CircularBufferManager": "no prefix fills it, so the connector leaves its group to vLLM",
    "HiSparseHostManager": "its blocks are in host memory",
    "HiSparseHotManager": "it has copies of the host's blocks",
    "HiSparseDeviceManager": "it moves its blocks to the host",
}


def managers_in_source():
    """In the whole package, because a model may bring its own."""
    bases = {}
    for path in pathlib.Path(vllm.__file__).parent.rglob("*.py"):
        bases.update(re.findall(r"class (\w+)\(\s*(?:\w+\.)*(\w+Manager)\s*[,)]", path.read_text()))
    found = {managers.SingleTypeKVCacheManager.__name__}
    while new := {name for name, base in bases.items() if base in found} - found:
        found |= new
    public = (name for name in found if not name.startswith("_"))
    return {name for name in public if not inspect.isabstract(getattr(managers, name, None))}


def test_each_manager_is_supported_or_declined():
    assert sorted([*SUPPORTED_MANAGERS, *DECLINED]) == sorted(managers_in_source())


@pytest.mark.parametrize("name", [*DECLINED, "ManagerOfNextRelease"])
def test_any_other_manager_is_refused_by_its_name(name):
    kind = getattr(managers, name, None) or type(name, (managers.FullAttentionManager,), {})
    manager = object.__new__(kind)
    manager.block_size = 16
    with pytest.raises(Refusal, match=f"unknown kind: {name}"):
        rule_of(0, types.SimpleNamespace(num_kv_heads=1), manager)
