"""A hit on a slow disk of a real node, beside running answers. The tests hold its prefetch back."""

import threading
from unittest import mock

import pytest
from engines.vllm.test_vllm_jumps import MODELS, PREFILL, PROMPT, STORED, TOKEN_SECONDS, Rig, tokens
from model_free.engine import Model
from model_free.stepper import fix_timers
from terrace._library import KEY_BYTES
from terrace.engines.vllm.connector.scheduler import disk_hits
from terrace.local_node import LocalNode
from terrace.namespace import Namespace

OTHER_PROMPT = tokens("other", len(PROMPT))
SHORT_PROMPT = tokens("short", len(PROMPT) // 2)
ANSWERS = 8
PLACES = 12  # in the batch
DISK_RATIO = 6  # the time to load, in times that to compute


class SlowDisk:
    def __init__(self, rig, monkeypatch):
        self.rig = rig
        self.now = 0
        self.prefetches = []  # the arguments and the event of each
        self._real_prefetch = rig.side._service.prefetch
        rig.side._service.prefetch = self._hold_prefetch
        monkeypatch.setattr(disk_hits, "time", mock.Mock(monotonic=lambda: self.now))
        self.answers = [rig.add(rig.request([number], STORED)) for number in range(ANSWERS)]
        rig.until(lambda: all(each.num_output_tokens for each in self.answers))
        rig.prefill_tokens = 0

    def _hold_prefetch(self, *arguments):
        self.prefetches.append((arguments, threading.Event()))
        return self.prefetches[-1][1]

    def send(self, prompt=PROMPT, disk_ratio=DISK_RATIO, memory_ratio=0.01):
        """Returns a request that has begun, or waits for its prefetch."""
        rig = self.rig
        rate = rig._model.token_bytes() / TOKEN_SECONDS
        rig.link.tell_rate([rig.node], rate / memory_ratio, nvme=rate / disk_ratio)
        waits = rig.counters["prefetch_waits"]
        request = rig.add(rig.request(prompt, 1))
        rig.until(lambda: request.num_computed_tokens or rig.counters["prefetch_waits"] > waits)
        return request

    def ask(self, *arguments):
        request = self.send(*arguments)
        assert not request.num_computed_tokens
        return request

    def ask_all(self, prompts):
        requests = []
        for prompt in prompts:
            self.now += 0.01
            requests.append(self.ask(prompt))
        return requests

    def end_prefetches(self, *, reads):
        for arguments, end in self.prefetches:
            if reads and not end.is_set():
                assert self._real_prefetch(*arguments).wait(60)
            end.set()

    def read_for(self, *, steps):
        for _ in range(steps):
            self.end_prefetches(reads=True)
            self.rig.step()

    def fill_batch(self):
        rig = self.rig
        self.answers += [rig.add(rig.request([n], STORED)) for n in range(ANSWERS, PLACES)]
        rig.until(lambda: len(rig.scheduler.running) == PLACES)

    def end_answers(self):
        for request in self.answers:
            self.rig.abort(request)


@pytest.fixture
def disk(request, tmp_path, monkeypatch):
    fix_timers(monkeypatch)
    model = getattr(request, "param", "dense")
    tiers = ("--dram-bytes", "64MiB", "--data-directory", str(tmp_path), "--nvme-bytes", "64MiB")
    with LocalNode(*tiers) as node:
        with Rig(node, model) as rig:
            rig.store(PROMPT, OTHER_PROMPT, SHORT_PROMPT)
        node.stop()
        node.start()
        with Rig(node, model, max_num_seqs=PLACES) as rig:
            disk = SlowDisk(rig, monkeypatch)
            yield disk
            disk.end_answers()
            rig.drain()
            assert not rig.side._planner._disk_hits.waiting


@pytest.mark.parametrize("disk", MODELS, indirect=True)
def test_it_takes_neither_blocks_nor_the_gpu_and_later_requests_pass(disk):
    rig = disk.rig
    hit = disk.ask()
    miss = rig.add(rig.request(tokens("miss", 100), 1))
    rig.until(miss.is_finished)
    assert rig.blocks_in_use() < 100
    disk.end_prefetches(reads=True)
    rig.until(hit.is_finished)
    assert rig.ways() == {"plain"}
    assert rig.prefill_tokens == 100 + len(PROMPT) - STORED


def test_prefetches_that_end_early_add_up(disk, monkeypatch):
    rig = disk.rig
    assert len(rig.side._service.groups[0].shards) == 8
    whole = Namespace.prefetch_chunks

    def first_keys(namespace, keys, **options):
        count = len(keys) // KEY_BYTES * len(disk.prefetches) // 4
        return whole(namespace, keys[: count * KEY_BYTES], **options)

    monkeypatch.setattr(Namespace, "prefetch_chunks", first_keys)
    hit = disk.ask()
    rig.until(lambda: disk.end_prefetches(reads=True) or hit.num_computed_tokens)
    rig.until(hit.is_finished)
    assert len(disk.prefetches) == 4
    assert rig.prefill_tokens == len(PROMPT) - STORED


def test_two_prefetches_go_on_while_the_batch_is_full(disk):
    rig = disk.rig
    hits = disk.ask_all([SHORT_PROMPT, PROMPT, OTHER_PROMPT])
    disk.fill_batch()
    disk.read_for(steps=10)
    answers = [rig.side._states[each.request_id].lookups.current.answer for each in hits]
    assert [each.disk_blocks(0) > 0 for each in answers] == [False, False, True]


@pytest.mark.parametrize("head_bytes", [16, 32])
def test_a_full_dram_is_no_stalled_disk(tmp_path, monkeypatch, head_bytes):
    """The DRAM holds three hits, or one."""
    fix_timers(monkeypatch)
    monkeypatch.setitem(MODELS, "large", Model((None, None), head_bytes=head_bytes))
    prompts = [tokens(number, len(PROMPT)) for number in range(6)]
    drive = ("--data-directory", str(tmp_path), "--nvme-bytes", "256MiB")
    with LocalNode("--dram-bytes", "128MiB", *drive) as node:
        with Rig(node, "large") as rig:
            rig.store(*prompts)
        node.stop()
    with (
        LocalNode("--dram-bytes", "16MiB", *drive) as node,
        Rig(node, "large", max_num_seqs=PLACES) as rig,
    ):
        disk = SlowDisk(rig, monkeypatch)
        hits = disk.ask_all(prompts)
        disk.fill_batch()
        disk.read_for(steps=30)
        rig.abort(disk.answers.pop())
        rig.until(lambda: disk.end_prefetches(reads=True) or all(h.is_finished() for h in hits))
        assert rig.prefill_tokens == len(hits) * (len(PROMPT) - STORED)
        disk.end_answers()
        rig.drain()


def test_a_wait_ends_in_time_while_the_batch_is_full(disk):
    disk.ask()
    disk.fill_batch()
    disk.now = (PLACES + 2) * PREFILL
    disk.rig.step()
    assert not disk.rig.side._planner._disk_hits.waiting


def test_only_the_two_smallest_hits_of_a_disk_prefetch(disk):
    *_, last = disk.ask_all([SHORT_PROMPT, PROMPT, OTHER_PROMPT])
    prefetched = {question.hashes[0] for (question, *_), _ in disk.prefetches}
    assert len(prefetched) == 2
    assert last.block_hashes[0] not in prefetched
    disk.rig.until(lambda: disk.end_prefetches(reads=True) or last.is_finished())
    assert disk.rig.ways() == {"plain"}


@pytest.mark.parametrize(("disk_ratio", "memory_ratio"), [(0.1, 0.01), (6, 6), (100, 0.01)])
def test_no_request_waits_for_a_fast_disk_a_slow_network_or_in_vain(disk, disk_ratio, memory_ratio):
    assert disk.send(PROMPT, disk_ratio, memory_ratio).num_computed_tokens
    assert not disk.rig.counters["prefetch_waits"]


@pytest.mark.parametrize(("seconds", "waits"), [(1, False), (10, True)])
def test_only_a_long_wait_overrules_the_estimate_of_a_disk(disk, seconds, waits):
    disk.ask()
    disk.now = seconds
    assert (not disk.send(OTHER_PROMPT, 0.1).num_computed_tokens) == waits


def test_waiting_requests_do_not_leave_the_gpu_idle(disk):
    hits = [disk.ask(), disk.ask(OTHER_PROMPT)]
    disk.end_answers()
    disk.rig.step()
    assert hits[0].num_computed_tokens
    disk.rig.until(hits[1].is_finished)


def test_a_prefetch_that_brings_nothing_ends_the_wait(disk):
    hit = disk.ask()
    for _ in range(10):
        disk.end_prefetches(reads=False)
        disk.rig.step()
    assert hit.num_computed_tokens


def test_it_waits_no_longer_than_behind_as_many_prefills(disk):
    hit = disk.ask()
    disk.rig.abort(disk.answers[0])
    disk.rig.abort(disk.answers[1])
    disk.now = ANSWERS * PREFILL
    disk.rig.step()
    assert not hit.num_computed_tokens
    disk.now = (ANSWERS + 2) * PREFILL
    disk.rig.step()
    assert hit.num_computed_tokens


def test_an_aborted_request_ends_its_prefetches(disk):
    disk.rig.abort(disk.ask())
    count = len(disk.prefetches)
    disk.end_prefetches(reads=False)
    for _ in range(10):
        disk.rig.step()
    assert len(disk.prefetches) == count > 0
