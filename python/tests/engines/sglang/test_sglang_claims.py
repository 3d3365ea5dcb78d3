"""A full node evicts what SGLang's tree holds, and the linker saves it again in time. The node
decides by itself when it asks for claims. Each forward pass checks the KV of its prefix."""

from sglang_linker_rig import Engine, tokens  # before sglang

# isort: split
import random
import subprocess
import time
from unittest import mock

import pytest
import torch
from matrix.processes import in_own_process
from sglang.srt.managers import io_struct
from support.waiting import until
from terrace import programs
from terrace.engines.core.options import Options
from terrace.engines.sglang.internals.memory import Memory
from terrace.engines.sglang.linker import admission, claims
from terrace.engines.sglang.linker.second_saves import SecondSaves
from terrace.local_node import LocalNode

DOCUMENT_TOKENS = 2048
DOCUMENTS = 36
# The tree holds 20 documents, and the node about 30. So neither alone has all of them.
SIZES = {"max_total_tokens": 20 * DOCUMENT_TOKENS, "chunked_prefill_size": 512}
NODE = ("--dram-bytes", "2MiB", "--policy", "lru")  # the learned order would learn the cycle
# A window costs the node an object for each page, so it gets larger pages.
KINDS = {"dense": {"page_size": 64}, "window": {"page_size": 256}}


@pytest.fixture(autouse=True)
def _patience(monkeypatch):
    monkeypatch.setattr(admission, "_LOOKUP_WAIT_SECONDS", 30)
    monkeypatch.setattr(claims, "_STOP_SECONDS", 300)


@pytest.fixture
def node():
    with LocalNode(*NODE) as started:
        yield started


def document(number):
    return tokens(number, DOCUMENT_TOKENS)


class Reader(Engine):
    def __init__(self, endpoint, kind="dense", ours=(), **theirs):
        super().__init__(endpoint, kind, ours, **SIZES | KINDS[kind] | theirs)

    def computed(self, number):
        """The tokens of this document that the engine computes."""
        answer = self.add([*document(number), 6], 1)
        self.drain()
        self.until(
            lambda: not self.linker._claims.locks_pages and not self.linker._claims._prefills
        )
        return DOCUMENT_TOKENS - answer.cached

    def cycle(self):
        return sum(map(self.computed, range(DOCUMENTS)))

    def warm_up(self):
        """Afterwards only the tree has the last documents."""
        for _ in range(3):
            self.cycle()
        assert self.counted["prompts_claimed"]
        self.linker._saves.finish()  # which counts them
        self.counted.clear()

    def hold_second_saves(self):
        """They do not end before the returned patch is stopped."""
        held = mock.patch.object(SecondSaves, "has_ended", return_value=False)
        held.start()
        return held


def with_node(test):
    def run(node):
        in_own_process(test, serves=node)

    run.__doc__ = test.__doc__
    return run


@pytest.mark.parametrize("page", [1, 64])
@pytest.mark.parametrize("has_claims", [True, False])
def test_the_tree_and_the_node_together_hold_what_neither_does(node, page, has_claims):
    def serve():
        engine = Reader(node.endpoint, ours={"claims": has_claims}, page_size=page)
        for _ in range(4):
            engine.cycle()
        engine.counted.clear()
        return engine.cycle(), dict(engine.counted)

    computed, counted = in_own_process(serve)
    if has_claims:
        assert computed == 0, counted
        assert counted["blocks_second_save"] * page == DOCUMENTS * DOCUMENT_TOKENS
        assert not counted.get("blocks_second_save_late")
    else:
        assert computed > DOCUMENTS * DOCUMENT_TOKENS // 2
        assert not counted.get("prompts_claimed")


@pytest.mark.parametrize("page", [1, 64])
def test_a_loaded_prompt_leaves_the_tree_step_by_step(node, page):
    def serve():
        engine = Reader(node.endpoint, page_size=page)
        engine.warm_up()
        assert engine.cycle() == 0  # so the tree has only loaded documents
        saves = engine.linker._claims._second_saves
        with mock.patch.object(saves, "_start", wraps=saves._start) as start:
            for number in range(16):
                engine.add(tokens(1000 + number, 256), 1)
                engine.drain()
        sizes = [call.args[0].pages * page for call in start.call_args_list]
        assert sum(sizes) >= DOCUMENT_TOKENS
        assert max(sizes) == SIZES["chunked_prefill_size"]

    in_own_process(serve)


def test_a_model_with_windows_hits_behind_claims():
    def serve(endpoint, has_claims):
        engine = Reader(endpoint, "window", {"claims": has_claims})
        for _ in range(5):
            computed = engine.cycle()
        return computed, engine.counted["blocks_second_save"]

    def run(has_claims):
        with LocalNode("--dram-bytes", "4MiB", "--policy", "lru") as node:
            return in_own_process(serve, node.endpoint, has_claims)

    (with_claims, saved_again), (without, _) = run(True), run(False)
    assert saved_again
    assert with_claims <= without // 4


def test_a_node_with_room_asks_for_no_claims(own_node):
    def serve():
        engine = Reader(own_node.endpoint)
        assert [engine.cycle() for _ in range(2)] == [DOCUMENTS * DOCUMENT_TOKENS, 0]
        assert not engine.counted["prompts_claimed"]
        assert "_evict_device_leaf" not in vars(engine.cache)

    in_own_process(serve)


@with_node
def test_a_later_turn_takes_the_claim_over_and_saves_only_its_own_pages(node):
    engine = Reader(node.endpoint)
    engine.warm_up()
    table = engine.linker._claims._table
    before = len(table)
    answer = engine.add(document(DOCUMENTS - 1) + tokens(100, 513), 1)
    engine.drain()
    engine.until(
        lambda: engine.counted["prompts_claimed"] and not engine.linker._claims.locks_pages
    )
    engine.linker._saves.finish()
    assert answer.cached == DOCUMENT_TOKENS
    assert 64 * (engine.counted["blocks_saved"] - engine.counted["blocks_second_save"]) == 512
    assert len(table) <= before


@with_node
def test_a_load_waits_for_the_second_saves_of_its_pages_while_answers_go_on(node):
    engine = Reader(node.endpoint)
    engine.warm_up()
    running = engine.add(tokens(100, 10), 300)
    engine.until(lambda: running.tokens)
    held = engine.hold_second_saves()
    hits = [engine.add([*document(number), 6], 1) for number in range(3)]
    engine.until(lambda: engine.linker._claims.locks_pages)
    before = running.tokens
    engine.steps(30)
    assert running.tokens - before >= 28
    assert not hits[-1].tokens
    held.stop()
    engine.drain()
    assert [each.cached for each in hits] == [DOCUMENT_TOKENS] * 3
    assert not engine.counted["blocks_second_save_late"]


@with_node
def test_a_prefill_with_room_waits_for_no_second_save_and_counts_what_it_evicts(node):
    engine = Reader(node.endpoint)
    engine.warm_up()
    engine.hold_second_saves()
    long = engine.add(tokens(100, 4 * DOCUMENT_TOKENS), 1)
    steps = engine.counters["steps"]
    engine.until(lambda: long.end)
    assert engine.counters["steps"] - steps <= 4 * DOCUMENT_TOKENS // 512 + 1
    assert engine.counted["blocks_second_save_late"] >= DOCUMENT_TOKENS // 64


@with_node
def test_second_saves_yield_their_pages_to_running_requests(node):
    engine = Reader(node.endpoint, schedule_conservativeness=0.01)
    engine.warm_up()
    engine.hold_second_saves()
    answers = [engine.add(tokens(100 + each, 4900), 200) for each in range(8)]
    requests = set()
    while engine.open:
        engine.step()
        requests.update(engine.sglang.running_batch.reqs)
    assert [each.tokens for each in answers] == [200] * 8
    assert not any(each.retraction_count for each in requests)


@with_node
def test_a_request_that_needs_the_pages_of_a_second_save_waits_as_for_a_lookup(node):
    engine = Reader(node.endpoint, ours={"load_deadline": 600, "store_deadline": 1})
    engine.warm_up()
    engine.linker._claims._second_saves._options = Options(find_deadline=0.1, load_deadline=600)
    node.freeze()
    engine.linker._claims.make_room(Memory(tokens=4 * DOCUMENT_TOKENS))
    assert engine.linker._claims.locks_pages
    with mock.patch.object(engine.linker._lookups, "search", return_value=None):
        large = engine.add(tokens(100, SIZES["max_total_tokens"] - 1024), 1)
        engine.until(lambda: large.name in engine.begun)
    node.thaw()
    engine.drain()
    assert engine.counted["blocks_second_save_late"]


@with_node
def test_a_request_that_ends_before_all_ranks_have_its_answer_begins_no_collective(node):
    """The other ranks would not enter it."""
    engine = Reader(node.endpoint)
    engine.warm_up()
    tree = engine.linker._tree
    with mock.patch.object(tree, "least", lambda numbers: [-1] * len(numbers)):
        answer = engine.add(document(100), 1)
        engine.until(lambda: engine.counted["lookups"])
    engine.send(io_struct.AbortReq(rid=answer.name))
    with mock.patch.object(tree, "least", side_effect=lambda numbers: [-1] * len(numbers)) as least:
        engine.step()
        least.reset_mock()
        engine.steps(3)
    assert answer.end
    assert not least.called


@with_node
def test_an_orderly_stop_saves_what_only_the_tree_has(node):
    """The node has no room for all. It keeps the newest documents."""

    def stop():
        engine = Reader(node.endpoint)
        engine.warm_up()
        engine.sglang.release_host_resources()
        assert not engine.counted["blocks_second_save_late"]

    def start_again():
        engine = Reader(node.endpoint)
        return [engine.computed(DOCUMENTS - 1 - each) for each in range(15)]

    in_own_process(stop)
    assert in_own_process(start_again) == [0] * 15


@pytest.mark.parametrize("event", ["flush", "new weights"])
def test_claims_end_without_a_second_save(node, event):
    def serve():
        engine = Reader(node.endpoint)
        engine.warm_up()
        if event == "flush":
            engine.flush()
        else:
            with torch.no_grad():
                for weight in engine.sglang.tp_worker.model_runner.model.parameters():
                    weight.add_(1)
            engine.add(tokens(100, 65), 1)
            engine.drain()
        assert 64 * engine.counted["blocks_second_save_late"] >= 15 * DOCUMENT_TOKENS
        engine.counted.clear()
        engine.sglang.release_host_resources()
        assert not engine.counted["blocks_second_save"]

    in_own_process(serve)


def test_a_purge_bars_the_second_saves(node):
    def serve():
        engine = Reader(node.endpoint)
        engine.warm_up()
        command = [programs.path_of("terrace"), "--node", node.endpoint]
        subprocess.check_call([*command, "purge", "--tenant", "default", "--yes"])
        engine.sglang.release_host_resources()
        assert not engine.counted["blocks_second_save"]
        assert engine.counted["blocks_second_save_late"]

    in_own_process(serve)
    assert in_own_process(lambda: Reader(node.endpoint).computed(DOCUMENTS - 1)) == DOCUMENT_TOKENS


@with_node
def test_a_frozen_node_holds_the_pages_of_one_second_save_only_until_its_deadline(node):
    engine = Reader(node.endpoint, ours={"load_deadline": 2, "find_deadline": 2})
    engine.warm_up()
    node.freeze()
    answers = [engine.add(tokens(100 + each, 2 * DOCUMENT_TOKENS), 1) for each in range(10)]
    engine.until(lambda: not engine.open and not engine.linker._claims)
    node.thaw()
    engine.drain()
    assert [each.end["type"] for each in answers] == ["length"] * 10
    assert engine.counted["blocks_second_save_late"]
    assert not engine.counted["blocks_second_save"]


@with_node
def test_a_frozen_node_gets_a_pause_although_waiting_requests_cancel_each_second_save(node):
    engine = Reader(node.endpoint)
    engine.warm_up()
    saves = engine.linker._claims._second_saves
    saves._options = Options(find_deadline=1, load_deadline=60)
    node.freeze()
    pauses = []
    for claim in list(engine.linker._claims._table)[:3]:
        last_node, _ = engine.linker._tree.longest_path(claim.key)
        saves.begin(last_node, [engine.linker._claims._end(claim, range(len(claim.hashes)))])
        (save,) = saves.open
        until(lambda save=save: saves.has_ended(save, is_urgent=True), "it is cancelled")
        saves.release(save)
        pauses.append(saves._late.avoids(save.node, time.monotonic()))
    node.thaw()
    assert pauses == [False, False, True]


@pytest.mark.parametrize("kind", ["dense", "window", "gdn"])
def test_random_conversations_with_slow_second_saves_get_the_right_kv(kind):
    def serve(endpoint):
        chance = random.Random(kind)
        sizes = {"max_total_tokens": 16384, "chunked_prefill_size": 512, "page_size": 64}
        more = {"max_mamba_cache_size": 48} if kind == "gdn" else {}
        engine = Engine(endpoint, kind, **sizes, **more)
        has_ended = SecondSaves.has_ended
        SecondSaves.has_ended = lambda *given, **how: (
            has_ended(*given, **how) and chance.random() < 0.3
        )
        conversations = [tokens(0, 512) + tokens(1 + each, 2600) for each in range(60)]
        answers = []
        while len(answers) < 300:
            if chance.random() < 0.5 and len(engine.open) < 4:
                prompt = chance.choice(conversations)[: chance.choice([2100, 2600, 3100])]
                answers.append(engine.add(prompt, chance.choice([1, 5])))
            if chance.random() < 0.01 and engine.open:
                engine.send(io_struct.AbortReq(rid=chance.choice(list(engine.open))))
            engine.step()
        engine.drain()
        engine.until(lambda: not engine.linker._claims.locks_pages)
        assert engine.cache.tree_core.full_protected_size() == 0
        assert engine.counted["blocks_second_save"], engine.counted
        assert engine.counted["loads_plain"] >= 20

    size = {"dense": "2MiB", "window": "8MiB", "gdn": "64MiB"}[kind]
    with LocalNode("--dram-bytes", size) as node:
        in_own_process(serve, node.endpoint)
