"""Coded namespaces on real nodes. The oracles are the saved bits, and for hot parts a quantiser in
floating point."""

import contextlib
import threading

import numpy as np
import pytest
import several_nodes
import terrace
from coded_pool import HEAD_SIZE, HEADS, LAYERS, TOKENS, CodedPool, computed, to_floats
from several_nodes import each_key
from support.waiting import until
from terrace import Status
from terrace.local_node import LocalNode

BLOCKS = 12
RINGS = {"load_ring_bytes": 256 << 10, "save_ring_bytes": 32 << 20}


@contextlib.contextmanager
def pool_on(endpoints, name, blocks=BLOCKS, device="test:2", **options):
    with terrace.Client(endpoints, device=device, deadline=30, **RINGS | options) as client:
        yield CodedPool(client, name, blocks)


@pytest.fixture
def pool(node, request):
    with pool_on(node.endpoint, request.node.name) as pool:
        yield pool


def quantised(bits, more=0):
    """The middle of each value's interval: K has 6 bits under an exponent of its channel, V 4 under
    one of 16 channels. `more`: bits that each token gets beyond that."""
    values = to_floats(bits).astype(np.float64)
    size = np.abs(values)
    largest = np.empty_like(size)
    largest[:, :, 0] = size[:, :, 0].max(2, keepdims=True)
    groups = size[:, :, 1].reshape(-1, 16).max(1)
    largest[:, :, 1] = groups.repeat(16).reshape(size[:, :, 1].shape)
    width = np.array([6, 4]).reshape(2, 1, 1, 1) + more
    step = np.exp2(np.floor(np.log2(largest)) + 2 - width)
    return np.copysign((np.floor(size / step) + 0.5) * step, values)


def counted(pool, *names):
    return tuple(pool.client.statistics()[name] for name in names)


def raw(pool, key):
    into = bytearray(pool.namespace.lookup(key).wait().infos[0].bytes)
    pool.namespace.fetch(key, [into]).wait().check()
    return into


def overwrite(pool, key, data):
    pool.namespace.erase(key).wait().check()
    if data is not None:
        pool.namespace.put(key, [data]).wait().check()


@pytest.mark.parametrize("device", ["cpu", "test:2"])
@pytest.mark.parametrize("path", ["tcp", "shm"])
def test_exact_gives_the_saved_bits_and_hot_their_leading_ones(node, device, path):
    with pool_on(node.endpoint, f"{device} {path}", device=device, data_path=path) as pool:
        keys, bits = pool.keys(BLOCKS), computed(1, BLOCKS)
        saved = pool.save(keys, bits).check()
        assert bits.nbytes / saved.bytes >= 1.37
        for by_layer in (False, True):
            result, loaded = pool.load(keys, by_layer=by_layer)
            assert (result.check().bytes, loaded.tobytes()) == (saved.bytes, bits.tobytes())
        result, loaded = pool.load(keys, form="hot")
        assert result.check().bytes == BLOCKS * (pool.chunk_bytes * 5.5 / 16 + 32)
        assert np.array_equal(to_floats(loaded), quantised(bits))
        _, loaded = pool.load(keys, form="hot", exact_ends=(1, 4))
        is_exact = [np.array_equal(a, b) for a, b in zip(loaded, bits, strict=True)]
        assert is_exact == [True] + [False] * (BLOCKS - 5) + [True] * 4
        assert counted(pool, "chunks_coded", "chunks_exact", "chunks_hot") == (12, 29, 19)


def test_a_hot_part_in_dram_waits_for_no_cold_part_on_nvme(tmp_path):
    blocks = 200  # DRAM holds their hot parts, and less than half of the cold ones
    tiers = "--dram-bytes", "4MiB", "--data-directory", str(tmp_path), "--nvme-bytes", "64MiB"
    with LocalNode(*tiers) as node, pool_on(node.endpoint, "sunk", blocks, "cpu") as pool:
        keys, bits = pool.keys(blocks), computed(3, blocks)
        pool.save(keys, bits, "nvme", form="hot").check()
        pool.namespace.prefetch_chunks(keys, form="hot").wait().check()

        def in_dram(some):
            return ["dram" in info.tiers for info in pool.namespace.lookup(some).wait().infos]

        has_cold = in_dram(terrace.cold_keys(keys))
        assert all(in_dram(keys))
        assert not all(has_cold)
        result, loaded = pool.load(keys, form="hot", exact_ends=(1, blocks))
        assert result.check().tier_bytes["nvme"] == 0
        assert [np.array_equal(a, b) for a, b in zip(loaded, bits, strict=True)] == has_cold
        assert counted(pool, "cold_missing") == (has_cold.count(False),)
        assert np.array_equal(pool.load(keys)[1], bits)


def test_a_load_has_more_keys_than_one_request(node):
    with pool_on(node.endpoint, "long", 600, device="cpu", load_ring_bytes=64 << 20) as pool:
        keys, bits = pool.keys(600), computed(2, 600)
        pool.save(keys, bits).check()
        assert np.array_equal(pool.load(keys)[1], bits)
        assert list(pool.namespace.erase_chunks(keys).wait().check().codes) == [Status.OK] * 600
        assert not pool.namespace.list().wait().check().entries
        assert pool.namespace.erase_chunks(keys).wait().status is Status.NOT_FOUND


def test_a_save_in_parts_stores_what_one_save_does(node):
    bits, names = computed(16, BLOCKS), [b"%d" % i for i in range(BLOCKS)]
    scores = terrace.Scores(np.random.default_rng(2).random(BLOCKS * TOKENS), 1, TOKENS)
    stored = []
    for ring, gathers in (32 << 20, 1), (256 << 10, 6):
        with pool_on(node.endpoint, f"ring of {ring}", save_ring_bytes=ring) as pool:
            pool.bits[:] = bits
            keys = pool.namespace.prefix_keys(range(BLOCKS * TOKENS))
            batch = pool.batch(keys, scores=scores, names=names)
            pool.client.save_blocks([batch], in_parts=True).wait().check()
            assert counted(pool, "gathers") == (gathers,)
            stored.append([raw(pool, key) for key in each_key(keys + terrace.cold_keys(keys))])
    assert stored[0] == stored[1]


@pytest.mark.parametrize("quota", ["32KiB", "48KiB", "64KiB", "96KiB", "256KiB"])
def test_a_load_of_parts_ends_with_any_quota_of_views(quota):
    with (
        LocalNode(*several_nodes.NODE, "--view-bytes-max", quota) as node,
        pool_on(node.endpoint, "quota", device="test:0") as pool,
    ):
        keys, bits = pool.keys(BLOCKS), computed(17, BLOCKS)
        pool.save(keys, bits).check()
        for by_layer in (False, True):
            assert np.array_equal(pool.load(keys, by_layer=by_layer)[1], bits)


@pytest.mark.parametrize("by_layer", [False, True])
def test_whole_chunks_and_parts_mix_in_one_prompt(pool, by_layer):
    keys, bits = pool.keys(BLOCKS), computed(3, BLOCKS)
    bits[::3] = np.random.default_rng(3).integers(1 << 16, size=bits[::3].shape)  # would grow
    pool.save(keys, bits).check()
    sizes = [info.bytes for info in pool.look_up(keys).check().infos]
    assert [size == pool.chunk_bytes for size in sizes] == [True, False, False] * 4

    def loads_from_views():
        viewed, exact = counted(pool, "bytes_from_views", "chunks_exact")
        result, loaded = pool.load(keys, by_layer=by_layer)
        assert (result.check().bytes, loaded.tobytes()) == (sum(sizes), bits.tobytes())
        return counted(pool, "bytes_from_views", "chunks_exact") == (viewed + sum(sizes), exact + 8)

    until(loads_from_views, "the slabs are pinned")


def swap_two_sizes(cold):
    """The sum stays, so only the decoder notices."""
    return cold[:32] + cold[36:40] + cold[32:36] + cold[40:]


@pytest.mark.parametrize("fault", ["missing", "foreign", "cut", "short", "long", "inside"])
@pytest.mark.parametrize("by_layer", [False, True])
def test_a_wrong_cold_part_is_a_counted_miss_and_the_next_save_repairs_it(pool, fault, by_layer):
    keys, bits = pool.keys(3), computed(4, 3)
    pool.save(keys, bits).check()
    other, nearly = pool.keys(1, "other"), bits[1:2].copy()
    nearly[0, 2, 0, 5, 1, 7] ^= 0x8000  # its cold part has the same size, and decodes
    pool.save(other, nearly).check()
    key = terrace.cold_keys(each_key(keys)[1])
    cold = raw(pool, key)
    wrong = {
        "missing": None,
        "foreign": raw(pool, terrace.cold_keys(other)),
        "cut": cold[:-1],
        "short": cold[:5],
        "long": cold * 3,
        "inside": swap_two_sizes(cold),
    }
    overwrite(pool, key, wrong[fault])

    result, loaded = pool.load(keys, by_layer=by_layer)
    miss = Status.NOT_FOUND if fault == "missing" else Status.DATA_LOSS
    assert list(result.codes) == [Status.OK, miss, Status.OK]
    assert np.array_equal(loaded[::2], bits[::2])
    assert counted(pool, "cold_missing", "cold_foreign") == (fault == "missing", fault != "missing")
    until(lambda: pool.look_up(keys).codes[1] == Status.NOT_FOUND, "it is erased")
    assert list(pool.look_up(keys, "hot").codes) == [Status.OK] * 3
    result, loaded = pool.load(keys, form="hot", exact_ends=(3, 0))
    assert result.ok
    assert np.array_equal(to_floats(loaded[1:2]), quantised(bits[1:2]))

    again = computed(5, 3)  # another engine computes other bits
    pool.save(keys, again).check()
    result, loaded = pool.load(keys)
    assert result.ok
    assert np.array_equal(loaded, [bits[0], again[1], bits[2]])


@pytest.mark.parametrize("form", ["exact", "auto"])
@pytest.mark.parametrize("lost", ["hot", "cold", "damaged hot"])
def test_a_save_replaces_a_part_that_is_alone(pool, form, lost):
    key, again = pool.keys(1), computed(7, 1)
    pool.save(key, computed(6, 1)).check()
    if lost == "damaged hot":
        overwrite(pool, key, b"no hot part" + raw(pool, key)[11:])
        assert pool.load(key, form="hot")[0].status is Status.DATA_LOSS
        until(lambda: pool.look_up(key).codes[0] != Status.OK, "it is a miss")
    else:
        overwrite(pool, key if lost == "hot" else terrace.cold_keys(key), None)
    pool.save(key, again, form=form).check()
    assert np.array_equal(pool.load(key)[1], again)


def test_writers_at_the_same_time_never_mix_their_bits(node):
    versions = [computed(seed, BLOCKS) for seed in (8, 9)]
    with pool_on(node.endpoint, "race") as first, pool_on(node.endpoint, "race") as second:
        for attempt in range(20):
            keys = first.keys(BLOCKS, attempt)
            other = threading.Thread(target=second.save, args=(keys, versions[1]))
            other.start()
            first.save(keys, versions[0])
            other.join()
            result, loaded = first.load(keys)
            for i in np.flatnonzero(np.array(result.codes) == Status.OK):
                assert any(np.array_equal(loaded[i], version[i]) for version in versions)
        assert counted(first, "chunks_exact") > (0,)


@pytest.mark.parametrize("by", ["token", "head", "both"])
def test_scores_move_bits_to_the_important_half(pool, by):
    keys, bits = pool.keys(2), computed(10, 2)
    heads, tokens = 1 if by == "token" else LAYERS * HEADS, 1 if by == "head" else TOKENS
    ranks = np.random.default_rng(1).permuted(np.tile(np.arange(heads * tokens), (2, 1)), axis=1)
    pool.save(keys, bits, scores=terrace.Scores(ranks.flatten(), heads, tokens)).check()
    assert np.array_equal(pool.load(keys)[1], bits)
    result, loaded = pool.load(keys, form="hot")
    assert result.check().bytes == 2 * (pool.chunk_bytes * 5.5 / 16 + 32)
    rank = np.broadcast_to(ranks.reshape(2, heads, tokens), (2, LAYERS * HEADS, TOKENS))
    share = rank.reshape(2, LAYERS, 1, HEADS, TOKENS).swapaxes(3, 4) / (heads * tokens)
    share = np.broadcast_to(share, bits.shape[:-1])
    finer, coarser = ((to_floats(loaded) == quantised(bits, n)).all(-1) for n in (1, -1))
    assert (finer ^ coarser).all()
    assert coarser[share < 0.5].all()
    assert finer[share > 0.55].all()  # the marks take the room of a few


def test_auto_saves_parts_only_while_they_load_faster(pool):
    bits = computed(11, BLOCKS)

    def saves_parts(prompt):
        keys = pool.keys(BLOCKS, prompt)
        saved = pool.save(keys, bits, form="auto").check()
        assert np.array_equal(pool.load(keys, form="auto")[1], bits)
        return saved.bytes < bits.nbytes

    assert not saves_parts("nothing is measured")
    pool.client.add_rates(b"terrace-rates 1 0\ndecode 1 1e6\n")
    assert not saves_parts("the decoder is slow")
    pool.client.add_rates(b"terrace-rates 1 0\ndecode 1 1e14\n")
    assert saves_parts("the decoder is fast")
    assert b"decode 1 " in pool.client.rates()


def test_an_estimate_counts_decoding(node, pool):
    keys = pool.keys(BLOCKS)
    pool.save(keys, computed(12, BLOCKS)).check()
    pool.client.report_compute(BLOCKS * TOKENS, 0.1)

    def worth_loading(form):
        return pool.namespace.estimate(keys, [pool.look_up(keys, form)]).load

    assert worth_loading("exact") == worth_loading("hot") == BLOCKS
    pool.client.add_rates(b"terrace-rates 1 0\ndecode 1 1e6\n")
    assert (worth_loading("exact"), worth_loading("hot")) == (0, BLOCKS)


@pytest.mark.parametrize("by_layer", [False, True])
def test_both_parts_stay_on_one_node_and_a_lost_node_costs_only_its_prompts(by_layer):
    with several_nodes.running(3) as nodes:
        options = several_nodes.options_for(nodes)
        bits = computed(13, BLOCKS)
        with pool_on(name="cluster", **options) as writer:
            prompts = [writer.keys(BLOCKS, number) for number in range(16)]
            for number, keys in enumerate(prompts):
                place = writer.look_up(keys).place if number % 2 else None
                writer.save(keys, bits, place=place).check()
        held = []
        for node in nodes:
            with pool_on(node.endpoint, "cluster") as alone:
                codes = [set(alone.look_up(keys).codes) for keys in prompts]
                assert all(len(each) == 1 for each in codes)
                held.append([each == {Status.OK} for each in codes])
        assert np.sum(held, 0).tolist() == [1] * len(prompts)
        victim = int(np.sum(held, 1).argmax())
        with pool_on(name="cluster", **options) as reader:
            nodes[victim].kill()
            for keys, lost in zip(prompts, held[victim], strict=True):
                result, loaded = reader.load(keys, by_layer=by_layer)
                assert result.ok != lost
                assert lost or np.array_equal(loaded, bits)


def test_a_frozen_node_ends_a_load_by_its_deadline(own_node):
    with pool_on(own_node.endpoint, "frozen") as pool:
        keys, bits = pool.keys(BLOCKS), computed(14, BLOCKS)
        pool.save(keys, bits).check()
        own_node.freeze()
        assert set(pool.load(keys, deadline=0.1)[0].codes) == {Status.DEADLINE_EXCEEDED}
        own_node.thaw()
        until(lambda: np.array_equal(pool.load(keys)[1], bits), "it loads again")


def test_durable_parts_survive_a_kill(tmp_path):
    options = ("--data-directory", str(tmp_path), "--nvme-bytes", "64MiB", *several_nodes.NODE)
    with LocalNode(*options) as node:
        bits = computed(15, BLOCKS)
        with pool_on(node.endpoint, "durable") as pool:
            pool.save(pool.keys(BLOCKS), bits, durability="nvme").check()
        node.restart()
        with pool_on(node.endpoint, "durable") as pool:
            result, loaded = pool.load(pool.keys(BLOCKS))
            assert result.check().tier_bytes["nvme"] == result.bytes
            assert np.array_equal(loaded, bits)
        for form in ("hot", "exact"):
            node.restart()
            with pool_on(node.endpoint, "durable") as pool:
                pool.namespace.prefetch_chunks(pool.keys(BLOCKS), form=form).wait().check()
                assert pool.load(pool.keys(BLOCKS), form=form)[0].check().tier_bytes["nvme"] == 0
                from_nvme = pool.load(pool.keys(BLOCKS))[0].check().tier_bytes["nvme"]
                assert (from_nvme > 0) == (form == "hot")


@pytest.mark.parametrize("stored", ["whole", "hot part"])
def test_a_save_keeps_the_pin_and_the_durability_of_what_it_meets(tmp_path, stored):
    disk = ("--data-directory", str(tmp_path), "--nvme-bytes", "64MiB", "--write-through", "false")
    with LocalNode("--dram-bytes", "16MiB", "--policy", "lru", *disk) as node:
        bits, pin = computed(1, BLOCKS), terrace.Retention(pin=True)
        with pool_on(node.endpoint, "pins") as pool:
            keys, form = pool.keys(BLOCKS), "auto" if stored == "whole" else "exact"
            pool.save(keys, bits, "nvme", form=form, retention=pin).check()
            assert counted(pool, "chunks_coded") == (0 if stored == "whole" else BLOCKS,)
            pool.namespace.erase(terrace.hot_cold.cold_keys(keys)).wait()
            pool.save(keys, bits).check()
        node.kill()
        node.start()
        with pool_on(node.endpoint, "pins") as pool:
            other = pool.client.namespace("other", terrace.Fingerprint("other"))
            for key in each_key(other.raw_keys([b"%d" % number for number in range(100)])):
                other.put(key, [bytearray(1 << 20)], durability="nvme").wait().check()
            result, loaded = pool.load(keys)
            assert (result.status, loaded.tobytes()) == (Status.OK, bits.tobytes())


def test_wrong_arguments_are_named(pool):
    client, model = pool.client, pool.namespace.fingerprint
    half = terrace.CodedPlane(0, (TOKENS * LAYERS, HEADS, HEAD_SIZE), (128, 64, 1), keys=True)
    for planes, said in (([half], "cover 16384 of"), ([half, half], "plane 1 overlaps")):
        with pytest.raises(terrace.Error, match=said):
            client.coded_namespace("wrong", model, planes)
    floats = terrace.Fingerprint("model", tokens_per_chunk=16, layers=[terrace.Layer(2, 64, "f32")])
    with pytest.raises(terrace.Error, match="neither bf16 nor f16"):
        client.coded_namespace("wrong", floats)
    with pytest.raises(terrace.Error, match="engine_layout"):
        client.namespace(pool.namespace.name, model)
    with pytest.raises(terrace.Error, match="1 or 8 heads, and of 1 or 16 tokens"):
        pool.save(pool.keys(1), computed(1, 1), scores=terrace.Scores([1, 2, 3], tokens=3))
    with pytest.raises(ValueError, match='form "warm": one of exact, hot, auto'):
        pool.load(pool.keys(1), form="warm")
