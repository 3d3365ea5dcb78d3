"""The small form: its codec and basis on generated KV, and a tiny model on real nodes."""

import itertools
import random
import struct
import tracemalloc
import zlib

import pytest
import terrace
import torch
from support.waiting import until
from terrace.batching import split_keys
from terrace.engines.core.documents.memory import KvShape
from terrace.engines.transformers import Concatenation, DocumentModel, FullPrefill
from terrace.engines.transformers.plan import behind
from terrace.engines.transformers.small_store import pieces_of
from terrace.engines.transformers.store import Document
from terrace.forms import small
from terrace.forms.basis import Basis, Damaged
from terrace.local_node import LocalNode
from test_transformers_documents import PATIENT, tiny

SHAPE = KvShape(layers=2, heads=2, head_size=16, dtype=torch.float32)
RANDOM = random.Random(2)
PROMPT, DOCUMENT, QUESTION, *SAMPLES = (
    tuple(RANDOM.choices(range(100), k=length)) for length in (250, 100, 5, 300, 300, 300)
)
NAMESPACES = (f"small {i}" for i in itertools.count())


def generated(source, tokens, seed=0):
    """Gaussian KV. Each source has its own mean and components, whose spread falls to 1/100."""
    torch.manual_seed(source)
    vectors, mean = torch.linalg.qr(torch.randn(4, 32, 32)).Q, torch.randn(4, 1, 32)
    torch.manual_seed(1000 + seed)
    rows = torch.randn(4, tokens, 32) * torch.logspace(0, -2, 32) @ vectors + mean
    return rows.view(2, 2, tokens, 2, 16)


def error_of(got, want):
    return float((got - want).square().mean().sqrt())


def coded(basis, kv):
    """The bits for each value, and the RMS error."""
    chunk = small.encode(basis, kv)
    return 8 * len(chunk) / kv.numel(), error_of(small.decode(basis, chunk, kv.shape[2]), kv)


@pytest.fixture(scope="module")
def basis():
    return Basis.fit([generated(1, 500, seed) for seed in (1, 2)], SHAPE)


@pytest.mark.parametrize("bits", [3.1, 4.5, 6])
def test_the_error_is_near_that_of_an_ideal_quantizer(bits):
    """With ideal entropy coding, steps of one size give (2 pi e / 12) ** 0.5 = 1.19 times Shannon's
    bound, which is the geometric mean of the spreads times 2 ** -bits."""
    used, error = coded(Basis.fit([generated(1, 1000, 1)], SHAPE, bits), generated(1, 1024))
    assert bits - 0.1 <= used <= bits
    assert 1 < error / (0.1 * 2**-bits) < 1.6


def test_samples_count_as_if_they_were_one():
    parts = [generated(1, 300), generated(2, 100), generated(3, 0)]
    apart, joined = Basis.fit(parts, SHAPE), Basis.fit([torch.cat(parts, 2)], SHAPE)
    torch.testing.assert_close(apart.mean, joined.mean)
    torch.testing.assert_close(apart.variance, joined.variance, rtol=1e-2, atol=1e-6)


@pytest.mark.parametrize("shift", [0.1, 1])
def test_an_update_on_shifted_data_lowers_the_error(basis, shift):
    """After the larger shift the old basis has reached its largest step, and takes more bytes."""
    sample, unseen = (generated(1, 1000, i) + shift * generated(2, 1000, 9 + i) for i in (1, 2))
    before, versions = basis.data, [basis]
    for _ in range(3):
        versions.append(versions[-1].updated([sample]))
    bits, errors = zip(*(coded(each, unseen) for each in versions), strict=True)
    assert max(bits[1:]) <= 3.1
    assert bits[0] > 4 if shift == 1 else errors[1] < 0.75 * errors[0]
    assert errors[3] < errors[1] < errors[0]
    assert errors[3] < 1.1 * coded(Basis.fit([sample], SHAPE), unseen)[1]
    assert basis.data == before
    assert len({each.digest for each in versions}) == len(versions)


def test_an_update_finds_the_components_of_old_and_new_data(basis):
    old, new = generated(1, 1000, 1), generated(2, 1000, 1)
    updated, both = Basis.fit([old], SHAPE).updated([new]), Basis.fit([old, new], SHAPE)
    torch.testing.assert_close(updated.variance, both.variance, rtol=0.15, atol=0)


def test_outliers_cost_bytes_and_no_accuracy(basis):
    kv = generated(1, 64)
    kv[0, 0, 3], kv[1, 1, 60, 0, 0] = 40, -90
    got = small.decode(basis, small.encode(basis, kv), 64)
    assert (got - kv).abs().max() < 0.3
    for value in (torch.inf, torch.nan, 1e30):
        kv[0, 0, 0, 0, 0] = value
        with pytest.raises(ValueError, match="cannot hold KV"):
            small.encode(basis, kv)


def by_hand(basis, stream, tokens=1, scale=2.0):
    head = b"TPC1" + struct.pack("<I", tokens) + basis.digest
    return head + zlib.compress(struct.pack("<f", scale) + stream)


def test_the_format_of_the_manual():
    """One layer with two channels. The basis of K swaps them."""
    numbers = struct.pack("<10f", 0.5, 1, 10, 20, 30, 40, 4, 1, 9, 1)  # steps, means, variances
    vectors = struct.pack("<8e", 0, 1, 1, 0, 1, 0, 0, 1)
    data = b"TPB1" + struct.pack("<IIf", 2, 2, 3) + numbers + vectors
    basis = Basis(data, KvShape(1, 1, 2, torch.float32))
    # By variance / step**2 the order is V's second, K's second, V's first, K's first.
    chunk = by_hand(basis, bytes([0, 1, 2, 3, 4, 255, 5, 6]) + struct.pack("<i", -1000), tokens=2)
    k, v = small.decode(basis, chunk, 2)[0, :, :, 0].tolist()
    assert k == [[10 + 1, 20 - 3], [10 - 2, 20 + 3]]
    assert v == [[30 + 4, 40 + 0], [30 - 2000, 40 - 2]]


def test_the_decoder_refuses_every_damage(basis):
    chunk, zeros = small.encode(basis, generated(1, 1)), bytes(128)
    want = small.decode(basis, chunk, 1)
    for damaged in (
        *(chunk[:length] for length in range(len(chunk))),
        chunk + b"\0",
        small.encode(basis, generated(1, 2)),
        small.encode(Basis.fit([generated(2, 99)], SHAPE), generated(1, 1)),
        *(by_hand(basis, zeros, scale=scale) for scale in (0, 5, float("nan"))),
        *(by_hand(basis, each) for each in (zeros[1:], zeros + b"1234", b"\xff" + zeros[1:])),
    ):
        with pytest.raises(Damaged):
            small.decode(basis, damaged, 1)
    refused = 0
    for bit in range(8 * len(chunk)):
        flipped = bytearray(chunk)
        flipped[bit // 8] ^= 1 << bit % 8
        try:
            assert torch.equal(small.decode(basis, flipped, 1), want)  # a bit of padding
        except Damaged:
            refused += 1
    assert refused > 8 * len(chunk) - 16


def test_a_chunk_cannot_ask_for_memory(basis):
    bomb = by_hand(basis, bytes(20 << 20))
    tracemalloc.start()
    with pytest.raises(Damaged, match="does not end after 128 values"):
        small.decode(basis, bomb, 1)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < 1 << 20


def test_a_damaged_basis_is_refused(basis):
    data, nan = basis.data, struct.pack("<f", float("nan"))
    for damaged in (
        data[:-1], b"X" + data[1:], data[:12] + nan + data[16:], data[:16] + bytes(4) + data[20:],
        data[:40] + nan + data[44:], data[:-2] + struct.pack("<e", 2),
    ):  # fmt: skip
        with pytest.raises(Damaged):
            Basis(damaged, SHAPE)


def test_the_pieces_cover_a_document():
    for tokens in range(1, 300):
        pieces = pieces_of(tokens)
        assert [i for rows, _ in pieces for i in range(tokens)[rows]] == list(range(tokens))
        lossy = [i for rows, exact in pieces if not exact for i in range(tokens)[rows]]
        assert lossy == list(range(16, tokens - 64))
        assert all(rows.stop - rows.start <= 64 for rows, _ in pieces)


@pytest.fixture(scope="module")
def model():
    return tiny()


@pytest.fixture
def connect(model, node):
    opened, namespace = [], next(NAMESPACES)

    def connect(**options):
        given = {"endpoints": node.endpoint, "namespace": namespace, "form": "small", **PATIENT}
        opened.append(DocumentModel(model, **given | options))
        return opened[-1]

    yield connect
    for each in opened:
        each.close()


def ask(rag, documents=(), method=Concatenation(behind_prefix=True)):  # noqa: B008
    prefill = rag.prefill(PROMPT, documents, QUESTION, method)
    rag.flush()
    return prefill


def stored(rag):
    """The prompt as the store loads it."""
    rag.store.load([document := Document(behind((), [PROMPT])[0].id, PROMPT)])
    return document


def test_another_engine_continues_from_the_small_form(model, connect):
    connect().calibrate(SAMPLES, bits=5)
    want = model(torch.tensor([PROMPT + QUESTION])).logits[0, -1]
    first, second = ask(connect()), ask(connect())
    assert (first.loaded_tokens, second.loaded_tokens, second.computed_tokens) == (0, 250, 5)
    assert error_of(first.logits, want) < 1e-4 < error_of(second.logits, want) < 0.15 * want.std()

    ask(plain := connect(form="plain"))
    got, exact = stored(connect()), stored(plain)
    same = (got.kv == exact.kv).all(-1).all(-1).all(0).all(0)
    assert same.tolist() == [True] * 16 + [False] * 170 + [True] * 64
    assert 8 * sum(got.sizes[1:-1]) <= 5 * exact.kv[:, :, 16:-64].numel() + 170 * 32


def test_an_exact_engine_gets_nothing_that_depends_on_the_small_form(connect):
    rag, plain = connect(), connect(form="plain")
    rag.calibrate(SAMPLES)
    ask(rag)
    assert ask(rag, [DOCUMENT]).loaded_tokens == 250  # the document has seen approximate KV
    assert ask(rag, [DOCUMENT]).loaded_tokens == 350
    assert plain.store.namespace.list().wait().entries == []
    exact = ask(plain, [DOCUMENT])
    assert exact.loaded_tokens == 0
    assert error_of(exact.logits, ask(plain, [DOCUMENT], FullPrefill()).logits) < 1e-4


def test_an_engine_computes_until_there_is_a_basis(connect, caplog):
    rag = connect()
    assert [ask(rag).loaded_tokens for _ in range(2)] == [0, 0]
    assert "python -m terrace calibrate" in caplog.text
    with pytest.raises(terrace.Error, match="no basis"):
        rag.calibrate(SAMPLES, update=True)
    connect().calibrate(SAMPLES)
    assert [ask(rag).loaded_tokens for _ in range(2)] == [0, 250]


def test_each_version_has_its_own_chunks(connect):
    running, calibrator = connect(), connect()
    first = calibrator.calibrate(SAMPLES[:1], bits=4)
    want = [ask(running) for _ in range(2)][1].logits
    second = calibrator.calibrate(SAMPLES[1:], update=True)
    assert (first.number, second.number, second.basis.bits) == (1, 2, 4)
    assert [ask(connect()).loaded_tokens for _ in range(2)] == [0, 250]
    assert torch.equal(ask(connect(basis_version=1)).logits, want)

    calibrator.calibrate(SAMPLES, update=True)
    versions = calibrator.store.versions
    assert versions.numbers() == [2, 3]
    assert len(versions.namespace.list().wait().entries) == 4
    assert ask(connect(basis_version=1)).loaded_tokens == 0
    assert torch.equal(ask(running).logits, want)


def test_equal_versions_share_their_parts(connect):
    rag = connect()
    first, second = (rag.calibrate(SAMPLES, keep=1) for _ in range(2))
    assert first.basis.digest == second.basis.digest == rag.store.versions.load().basis.digest
    assert rag.store.versions.numbers() == [2]


def test_of_two_calibrations_at_once_one_fails(connect, monkeypatch):
    winner, loser = connect().calibrate(SAMPLES[:1]), connect()
    numbers, answers = loser.store.versions.numbers, [[], []]
    monkeypatch.setattr(
        loser.store.versions, "numbers", lambda: answers.pop() if answers else numbers()
    )
    with pytest.raises(terrace.Error, match="another calibration has stored version 1"):
        loser.calibrate(SAMPLES[1:])
    assert loser.store.versions.load().basis.digest == winner.basis.digest
    assert len(loser.store.versions.namespace.list().wait().entries) == 2


def replace(namespace, key, change):
    data = bytearray(namespace.lookup(key).wait().infos[0].bytes)
    namespace.fetch(key, [data]).wait().check()
    namespace.erase(key).wait().check()
    if change:
        namespace.put(key, [change(data)]).wait().check()


@pytest.mark.parametrize(
    ("piece", "change", "message"),
    [
        (2, None, ""),
        (2, lambda data: data[:-9], "does not end"),
        (2, lambda data: data + bytes(1 << 20), "does not end"),
        (1, lambda data: b"\xff" + data[1:], "other tokens"),
        (4, lambda data: data[:-4], "bytes of KV instead of"),
    ],
)
def test_a_lost_or_damaged_chunk_is_computed_again(connect, caplog, piece, change, message):
    rag = connect()
    rag.calibrate(SAMPLES[:1])
    computed, loaded = ask(rag), ask(rag)
    replace(rag.store.namespace, rag.store._keys(stored(rag))[32 * piece :][:32], change)
    for want in (computed, loaded):
        got = ask(rag)
        assert got.loaded_tokens == want.loaded_tokens
        assert torch.equal(got.logits, want.logits)
    assert message in caplog.text


@pytest.mark.parametrize("change", [None, lambda data: data[:-1] + bytes([data[-1] ^ 0x80])])
def test_a_lost_or_damaged_basis_is_not_used(connect, change):
    rag = connect()
    digest, namespace = rag.calibrate(SAMPLES[:1]).basis.digest, rag.store.versions.namespace
    want = ask(rag).logits
    replace(namespace, namespace.raw_keys([f"{digest.hex()} 0".encode()]), change)
    got = ask(connect())
    assert got.loaded_tokens == 0
    assert torch.equal(got.logits, want)


def test_a_node_dies_between_lookup_and_load(connect, own_node, monkeypatch):
    rag = connect(endpoints=own_node.endpoint)
    assert rag.calibrate(SAMPLES[:1]).durability == "memory"
    want, fetch = ask(rag).logits, terrace.Namespace.fetch
    monkeypatch.setattr(
        terrace.Namespace, "fetch", lambda *a, **k: own_node.kill() or fetch(*a, **k)
    )
    for each in (lambda: rag, lambda: connect(endpoints=own_node.endpoint)):
        got = ask(each())
        assert not own_node.running
        assert got.loaded_tokens == 0
        assert torch.equal(got.logits, want)


def test_a_basis_outlasts_eviction(connect):
    with LocalNode("--dram-bytes", "64MiB", "--policy", "lru") as node:
        rag = connect(endpoints=node.endpoint)
        rag.calibrate(SAMPLES[:1])
        ask(rag)
        other = rag.store.versions.namespace
        for i in range(10):
            keys = other.raw_keys([b"%d %d" % (i, j) for j in range(100)])
            other.put(keys, [bytes(100_000)] * 100).wait()
        later = connect(endpoints=node.endpoint)
        assert [ask(later).loaded_tokens for _ in range(2)] == [0, 250]


def test_a_basis_on_nvme_outlasts_a_crash_and_long_documents_take_several_requests(
    connect, tmp_path, monkeypatch
):
    monkeypatch.setattr("terrace.forms.versions._PART_BYTES", 5000)
    monkeypatch.setattr(
        "terrace.engines.transformers.small_store.split_keys", lambda keys: split_keys(keys, 2)
    )
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    with (
        LocalNode("--dram-bytes", "64MiB", *disk) as node,
        LocalNode("--dram-bytes", "64MiB") as other,
    ):
        version = connect(endpoints=node.endpoint).calibrate(SAMPLES[:1])
        assert version.durability == "nvme"
        node.restart()
        rag = connect(endpoints=[other.endpoint, node.endpoint])
        until(lambda: ask(rag).loaded_tokens == 250, "the prompt is stored")
        assert rag.store.version.basis.digest == version.basis.digest


def test_wrong_arguments_are_refused(connect):
    rag = connect()
    for call, message in (
        (lambda: connect(form="hot"), 'must be "plain" or "small"'),
        (lambda: connect(basis_version=0), "basis_version is 0"),
        (lambda: connect(form="plain").calibrate(SAMPLES), 'form="small"'),
        (lambda: rag.calibrate([PROMPT[:50]]), "needs 64 tokens and has 34"),
        (lambda: rag.calibrate([[100]]), "sample 0 has the token 100"),
        (lambda: rag.calibrate(SAMPLES, bits=1), "bits is 1; it must be 1.5 to 6"),
        (lambda: rag.calibrate(SAMPLES, keep=0), "keep is 0"),
    ):
        with pytest.raises(ValueError, match=message):
            call()
