"""Runs under SGLang's own controller. Each loaded page is compared with what was stored."""

import random

import pytest
from test_sglang_hicache import PAGE, Engine, default_options, get_hash_str  # noqa: F401

RUN = 4  # pages


def hashes_of(pages):
    return get_hash_str([page for page in pages for _ in range(PAGE)], None, page_size=PAGE)


def back_up(engine, pages, first):
    """Stores the edge from page `first` on. Each page is a number, which decides its KV."""
    indices, hashes = engine.memory.alloc((len(pages) - first) * PAGE), hashes_of(pages)
    for index, page in zip(indices[::PAGE], pages[first:], strict=True):
        engine.memory.set_from_flat_data_page(int(index), engine.kv(page))
    engine.controller.write_storage(indices, [], hashes[first:], hashes[:first])
    assert engine.controller.ack_backup_queue.get(timeout=30).completed_tokens == len(indices)
    engine.memory.free(indices)


def hit(engine, pages, first=0):
    """The page at which the prefetch of an engine ends that has the pages before `first`."""
    controller, before = engine.controller, hashes_of(pages)[:first]
    tokens = [page for page in pages[first:] for _ in range(PAGE)]
    controller.prefetch("request", tokens, before[-1] if before else None, before)
    operation = controller.prefetch_hit_queue.get(timeout=30)
    if found := len(operation.hash_value):
        engine.memory.kv_buffer.zero_()
        indices = operation.host_indices = engine.memory.alloc(found * PAGE)
        controller.prefetch_buffer.put(operation)
        while not controller.ack_prefetch_queue.get(timeout=30).completed_req:
            pass
        for index, page in zip(indices[::PAGE], pages[first:], strict=False):
            assert engine.memory.get_data_page(int(index)).flatten().equal(engine.kv(page))
        engine.memory.free(indices)
    return first + found


@pytest.mark.parametrize("batch", [3, 128])
def test_every_path_of_a_growing_tree_hits_in_another_engine(own_node, monkeypatch, batch):
    monkeypatch.setattr("sglang.srt.managers.cache_controller.STORAGE_BATCH_SIZE", batch)
    draw, numbers, paths = random.Random(batch), iter(range(20, 999)), [list(range(10))]
    with Engine(own_node.endpoint, "layer_first") as engine:
        back_up(engine, paths[0], 0)
        single = engine.controller.storage_backend._store.namespace
        assert [len(each.list().wait().entries) for each in (single.runs, single)] == [2, 2]
        for _ in range(25):
            shared = draw.choice(paths)[: draw.randrange(14)]
            paths.append(shared + [next(numbers) for _ in range(draw.randint(1, 10))])
            back_up(engine, paths[-1], len(shared))
    with Engine(own_node.endpoint, "layer_first") as other:
        for path in paths:
            assert hit(other, path) == len(path)
            assert hit(other, [*path, 0, 0, 0, 0], draw.randrange(len(path))) == len(path)


def test_single_pages_hit_and_a_lost_run_ends_the_hit(own_node):
    pages = list(range(4 * RUN))
    with Engine(own_node.endpoint, run_tokens=0) as old:
        back_up(old, pages[: 2 * RUN], 0)
    with Engine(own_node.endpoint) as engine:
        back_up(engine, pages[: 3 * RUN], 2 * RUN)
        runs = engine.controller.storage_backend._store.namespace.runs
        (third,) = runs.list().wait().entries
        back_up(engine, pages, 3 * RUN)
        assert hit(engine, pages) == 4 * RUN
        runs.erase(third.key).wait().check()
        assert hit(engine, pages) == 2 * RUN


@pytest.mark.parametrize("layout", ["page_first", "layer_first", "page_first_direct"])
def test_a_run_is_its_pages_one_after_the_other(own_node, layout):
    """Terrace 0.3.0 stores and loads runs with these calls."""
    theirs, ours = list(range(RUN)), list(range(10, 10 + RUN))
    with Engine(own_node.endpoint, layout) as engine:
        single, indices = (
            engine.controller.storage_backend._store.namespace,
            engine.memory.alloc(RUN * PAGE),
        )
        pieces = list(zip(*engine.memory.get_page_buffer_meta(indices), strict=True))
        keys = [single.raw_keys([f"{hashes_of(its)[-1]}.kv".encode()]) for its in (theirs, ours)]
        for page in theirs:
            engine.compute(indices, page)
        single.runs.put(keys[0], [pieces]).wait().check()
        assert hit(engine, theirs) == RUN
        back_up(engine, ours, 0)
        single.runs.fetch(keys[1], [pieces]).wait().check()
        for index, page in zip(indices[::PAGE], ours, strict=True):
            assert engine.memory.get_data_page(int(index)).flatten().equal(engine.kv(page))
