"""Engines learn through a real node in which fields they differ."""

import contextlib
import logging

import terrace
from support.waiting import until
from terrace.engines.core.identity.records import FINGERPRINT, NAMESPACE, Identity, IdentityRecords

USUAL = {"weights": "w", "model_config": {"dtype": "bfloat16", "secret": "hunter2"}}


@contextlib.contextmanager
def engine(node, name, role="", model="tiny", **changes):
    client = terrace.Client(node.endpoint)
    own = Identity.of("vllm", model, USUAL | changes)
    records = IdentityRecords(client, own, logging.getLogger(name), role)
    try:
        yield records
    finally:
        client.close()
        records.close()


def lines(caplog, name):
    return [each.getMessage() for each in caplog.records if each.name == name]


def test_only_engines_of_the_same_model_are_compared_and_each_once(own_node, caplog):
    with terrace.Client(own_node.endpoint) as client:
        stored = client.namespace(NAMESPACE, FINGERPRINT)
        slot = stored.raw_keys(
            [f"vllm/weights/{Identity.of('', '', USUAL).fields['weights']}/0".encode()]
        )
        stored.put(slot, [b"of another program"]).wait().check()
        with (
            engine(own_node, "first", "prefill"),
            engine(own_node, "other", model="b", weights="b"),
        ):
            until(lambda: len(stored.list().wait().entries) == 9, "both have their records", 20)
        for entry in stored.list().wait().entries:
            stored.fetch(entry.key, [record := bytearray(entry.bytes)]).wait().check()
            assert b"hunter2" not in record
    half = {"model_config": USUAL["model_config"] | {"dtype": "float16"}, "new": 1}
    with engine(own_node, "second", "decode", model="renamed", **half) as records:
        until(lambda: lines(caplog, "second"), "it has seen the prefill engine")
        assert records.prefill_differs
        with engine(own_node, "third", "prefill", **half):
            until(lambda: records.look_again() or not records.prefill_differs, "it has a partner")
    (line,) = lines(caplog, "second")
    assert "a prefill engine, because these fields differ: model_config.dtype, new." in line


def test_a_frozen_node_delays_no_close(own_node):
    with engine(own_node, "first") as records:
        own_node.freeze()
        records.look_again()
    assert not records._thread.is_alive()
