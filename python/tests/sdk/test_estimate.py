"""Load or compute: what clients measure, and what they say to a prompt's chunks."""

import ctypes

import pytest
import terrace

TOKENS, CHUNKS, LAYERS = 64, 16, 2
PLANE_BYTES = 2 * TOKENS * 8 * 64 * 2  # of a chunk, K and V of a layer
MODEL = terrace.Fingerprint(
    model_id="two layers",
    tokens_per_chunk=TOKENS,
    layers=[terrace.Layer(8, 64, "bf16", joined=True)] * LAYERS,
)
MEMORY = bytearray(LAYERS * CHUNKS * PLANE_BYTES)
ADDRESS = ctypes.addressof(ctypes.c_char.from_buffer(MEMORY))
CACHE = terrace.Pool(
    [
        terrace.Plane(ADDRESS + i * CHUNKS * PLANE_BYTES, PLANE_BYTES, PLANE_BYTES, CHUNKS, i)
        for i in range(LAYERS)
    ]
)


@pytest.fixture
def stored(client):
    """A namespace, the keys of a prompt, and what a lookup found of them."""
    model = client.namespace("estimate", MODEL)
    keys = model.prefix_keys([7] * TOKENS * CHUNKS)
    model.put_blocks(keys, CACHE, range(CHUNKS)).wait().check()
    return model, keys, model.lookup(keys).wait()


def load(model, keys):
    model.fetch_blocks(keys, CACHE, range(CHUNKS)).wait().check()


def test_a_fast_engine_loads_nothing_and_a_slow_one_everything(stored, client):
    model, keys, found = stored
    load(model, keys)
    unknown = model.estimate(keys, [found])
    assert (unknown.load, unknown.compute_seconds) == (CHUNKS, 0)
    client.report_compute(TOKENS * CHUNKS, 100)
    slow = model.estimate(keys, [found], prompt_tokens=TOKENS * CHUNKS + 1)
    assert slow.load == CHUNKS
    assert slow.seconds < 10 < slow.compute_seconds
    for _ in range(60):
        client.report_compute(TOKENS * CHUNKS, 1e-6)
    assert model.estimate(keys, [found]).load == 0


def test_another_client_takes_over_the_rates(stored, client, node, tmp_path):
    client.report_compute(1000, 0.5)
    load(*stored[:2])
    assert b"load " in client.rates()
    file = tmp_path / "rates"
    with terrace.Client(node.endpoint, rates_file=str(file)) as other:
        assert b"prefill" not in other.rates()
        other.add_rates(client.rates())
        assert b"prefill" in other.rates()
        assert b"load " in other.rates()
    with terrace.Client(node.endpoint, rates_file=str(file)) as later:
        assert b"prefill" in later.rates()
    with pytest.raises(terrace.Error, match="no such folder"):
        terrace.Client(node.endpoint, rates_file=str(tmp_path / "no such folder" / "rates"))


def test_results_and_keys_must_match(stored):
    model, keys, found = stored
    with pytest.raises(ValueError, match="32 keys for 16 keys"):
        model.estimate(keys, [found, found])
