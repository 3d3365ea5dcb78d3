"""Pages, and the runs of earlier releases, under SGLang's own controller. Each loaded page is
compared with what was stored."""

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


def store_as_before(engine, pages, objects):
    """With the calls of Terrace 0.3.0. `objects`: the positions of each run or single page.
    Returns the namespace of the runs, and the keys."""
    single = engine.controller.storage_backend._former.store.namespace
    keys = [single.raw_keys([f"{hashes_of(pages)[own[-1]]}.kv".encode()]) for own in objects]
    for key, own in zip(keys, objects, strict=True):
        indices = engine.memory.alloc(len(own) * PAGE)
        for index, position in zip(indices[::PAGE], own, strict=True):
            engine.memory.set_from_flat_data_page(int(index), engine.kv(pages[position]))
        pieces = list(zip(*engine.memory.get_page_buffer_meta(indices), strict=True))
        (single.runs if len(own) == RUN else single).put(key, [pieces]).wait().check()
        engine.memory.free(indices)
    return single.runs, keys


def hit(engine, pages, first=0):
    """The page at which the prefetch of an engine ends that has the pages before `first`.
    Those are one edge of its tree, so SGLang passes only the last of them."""
    controller, before = engine.controller, hashes_of(pages)[:first]
    tokens = [page for page in pages[first:] for _ in range(PAGE)]
    controller.prefetch("request", tokens, before[-1] if before else None, [])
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
        store_as_before(engine, paths[0], [range(RUN), range(RUN, 2 * RUN), [8], [9]])
        back_up(engine, paths[0][:3], 0)
        for _ in range(25):
            shared = draw.choice(paths)[: draw.randrange(14)]
            stored = hit(engine, shared) if shared else 0  # a prompt may end inside a run
            paths.append(shared + [next(numbers) for _ in range(draw.randint(1, 10))])
            back_up(engine, paths[-1], stored)
    with Engine(own_node.endpoint, "layer_first") as other:
        for path in paths:
            assert hit(other, path) == len(path)
            assert hit(other, [*path, 0, 0, 0, 0], draw.randrange(len(path))) == len(path)


@pytest.mark.parametrize("layout", ["page_first", "layer_first", "page_first_direct"])
def test_former_runs_hit_behind_any_prefix_until_one_is_lost(own_node, layout):
    pages = list(range(4 * RUN))
    objects = [range(RUN), [4], [5], [6], [7], range(2 * RUN, 3 * RUN), range(3 * RUN, 4 * RUN)]
    with Engine(own_node.endpoint, layout) as engine:
        runs, keys = store_as_before(engine, pages, objects)
        assert [hit(engine, pages, first) for first in pages] == [len(pages)] * len(pages)
        runs.erase(keys[-2]).wait().check()
        assert hit(engine, pages) == 2 * RUN
        back_up(engine, pages[: 3 * RUN + 1], 2 * RUN)
        assert hit(engine, pages) == len(pages)
        engine.controller.storage_backend.clear()
        assert hit(engine, pages) == hit(engine, pages, 3 * RUN) - 3 * RUN == 0


def test_former_encoded_pages_hit(own_node, monkeypatch):
    pages = list(range(2 * RUN))
    with Engine(own_node.endpoint, kv_form="exact") as engine, monkeypatch.context() as patch:
        backend = engine.controller.storage_backend
        patch.setattr(backend, "_store", backend._former.store)
        back_up(engine, pages, 0)
    with Engine(own_node.endpoint, kv_form="exact") as engine:
        assert hit(engine, pages, 1) == len(pages)
