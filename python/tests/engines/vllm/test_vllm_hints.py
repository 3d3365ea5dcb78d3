"""What vLLM's own session_id, kv_hints and kv_role do to the stored objects."""

import subprocess

import pytest
from terrace import programs
from vllm_engine import write_model  # sets the environment

pytest.importorskip("vllm", reason="run it with tools/check-engines")
from families.engines import FamilyEngine, OffloadingEngine, check, stored_bytes
from vllm_checks import vllm_log
from vllm_reuse import random_tokens


@pytest.fixture(scope="module")
def model(tmp_path_factory):
    return write_model(tmp_path_factory.mktemp("model"), layers=1, kv_heads=1)


def hints(*actions, version="1.0"):
    from vllm.v1.kv_hints import KvHintAction, KvHintsEnvelope

    numbered = [KvHintAction(f"{i}", kind, version, its) for i, (kind, its) in enumerate(actions)]
    return KvHintsEnvelope("0.1", "message", numbered)


def namespace_of(engine):
    if engine.side:
        return engine.side._service.groups[0].namespace
    (tier,) = engine.scheduler.connector.connector_scheduler.manager.secondary_tiers
    return tier._store.namespace


@pytest.mark.parametrize("kind", [FamilyEngine, OffloadingEngine])
def test_the_node_gets_session_and_priority(model, own_node, kind):
    def stored(seed, **request):
        """What the node says of the request's only block."""
        engine.request = request
        engine.alone(random_tokens(seed, 40), 1)
        namespace = namespace_of(engine)
        for entry in namespace.list().wait().check().entries:
            words = ["--node", own_node.endpoint, "explain", "--namespace", namespace.name]
            text = subprocess.check_output(
                [programs.path_of("terrace"), *words, f"key:{entry.key.hex()}"]
            )
            namespace.erase(entry.key).wait().check()
            return text.decode()
        return None

    retain, release = ("cpu.retain", {"ttl_s": 60}), ("cpu.release", {})
    with kind(model, own_node) as engine, vllm_log() as log:
        text = stored(1, session_id="chat-17", kv_hints=hints(retain))
        assert ("chat-17" in text, "high" in text) == (True, True), text
        assert "high" not in stored(2, session_id="ü" * 99, kv_hints=hints(retain, release))
        assert "high" not in stored(3, kv_hints=hints(retain, version="2.0"))
        assert any(
            "'cpu.retain 2.0 of protocol 0.1' of kv_hints is ignored" in line for line in log
        )
        assert stored(4, kv_hints=hints(("cpu.invalidate", {"scope": "request"}))) is None
        engine.params = {"terrace": {"session": "ours"}}
        assert "ours" in stored(5, session_id="theirs")


@pytest.mark.parametrize(
    ("role", "options", "loads", "stores"),
    [
        ("kv_consumer", {}, True, True),
        ("kv_producer", {}, True, True),
        ("kv_consumer", {"access": "kv_role"}, True, False),
        ("kv_producer", {"access": "kv_role"}, False, True),
    ],
)
def test_a_role_limits_an_engine_only_by_the_option(model, own_node, role, options, loads, stores):  # noqa: PLR0917
    with FamilyEngine(model, own_node) as engine:
        right = engine.alone(random_tokens(1, 40))
    size = stored_bytes(own_node)
    with FamilyEngine(model, own_node, options, kv_role=role) as engine:
        check(said := engine.alone(random_tokens(1, 40)), right)
        engine.alone(random_tokens(2, 40))
    assert (said.cached > 0, stored_bytes(own_node) > size) == (loads, stores)


def test_a_role_that_contradicts_access_stops_the_start():
    from terrace.engines.vllm.connector.options import Options

    with pytest.raises(ValueError, match="role prefill cannot only load"):
        Options.read({"role": "prefill", "access": "load"})
