"""A restart, a dead drive, a write budget and a burst leave prompts whole. Real nodes get the calls
of the vLLM connector, and each of eight ranks saves its own shard. A hit needs all shards, and in
a hybrid model the checkpoint at its end."""

import contextlib
import functools
import random
import subprocess
import time

import pytest
import terrace
from support.folders import folder_in_memory
from support.metrics import scrape
from support.waiting import until
from terrace import programs
from terrace.buffers import Held
from terrace.local_node import LocalNode

SHARDS, RUN_BLOCKS, BLOCK_TOKENS, BLOCK_BYTES = 8, 2, 128, 14 << 10  # a run takes 256 KiB
RUNS_MAX = 64
REPEATS_MAX = 4  # of a test in which a drive was slow
CHECKPOINT = terrace.Retention(type="checkpoint")
each_model = pytest.mark.parametrize("hybrid", [False, True], ids=["dense", "hybrid"])


def runs(name, count):
    return [f"{name}/{run}".encode() for run in range(count)]


class Engine:
    def __init__(self, client, hybrid, name="attention"):
        self.client = client
        self.window = 1  # a checkpoint has one block for each of so many runs
        self.retention = None  # of the runs
        self.memory = Held()
        memory = bytearray(RUNS_MAX * RUN_BLOCKS * BLOCK_BYTES)
        self.address, _ = self.memory.address_of(memory, writable=True)
        self.attention = self.group(name)
        self.attention[0].namespace.open_runs(RUN_BLOCKS)
        self.states = self.group("states") if hybrid else []

    def group(self, name):
        layers = [terrace.Layer.opaque(BLOCK_BYTES // BLOCK_TOKENS)]
        model = terrace.Fingerprint("model", tokens_per_chunk=BLOCK_TOKENS, layers=layers)
        namespace = self.client.namespace(name, model)
        blocks = RUNS_MAX * RUN_BLOCKS
        pool = terrace.Pool([terrace.Plane(self.address, BLOCK_BYTES, BLOCK_BYTES, blocks, 0)])
        return [terrace.Shard(namespace, b"%d" % rank, pool) for rank in range(SHARDS)]

    def found(self, shards, names, counted=False):
        part = terrace.NamedPart(terrace.Shards(shards), terrace.Names.of(names))
        answer = self.client.lookup_named([part], counted=counted).wait().check()
        return [code == terrace.Status.OK for code in answer.codes]

    def hit(self, prompt, counted=False):
        blocks = [name for run in prompt for name in (run + b"-", run)]
        hit = [*self.found(self.attention, blocks, counted)[1::2], False].index(False)
        if self.states:
            stored = self.found(self.states, prompt)
            hit = max(end for end in range(hit + 1) if all(stored[:end][-self.window :]))
        return hit

    def hits(self, prompts):
        return sum(map(self.hit, prompts)) / sum(map(len, prompts))

    def batches(self, prompt, hit, rank, is_answer=False):
        new = prompt[hit:]
        yield terrace.NamedBlocks(
            terrace.Shards([self.attention[rank]]), terrace.Names.of(new), [RUN_BLOCKS] * len(new),
            range(RUN_BLOCKS * len(new)), parent=prompt[hit - 1] if hit else None,
            retention=self.retention,
        )  # fmt: skip
        if self.states:
            window = (new if is_answer or not new else prompt)[-self.window :]
            yield terrace.NamedBlocks(
                terrace.Shards([self.states[rank]]), terrace.Names.of(window), [0] * len(window),
                range(len(window)), parent=prompt[hit - 1] if is_answer else None,
                retention=CHECKPOINT,
            )  # fmt: skip

    def answer(self, talk, prompt_runs):
        """Its window leaves out the blocks that the prompt's window has."""
        for rank in range(SHARDS):
            batches = self.batches(talk, prompt_runs, rank, is_answer=True)
            self.client.save_named(list(batches)).wait().check()

    def serve(self, *prompts, **options):
        """All saves run at once."""
        hits = [self.hit(prompt, counted=True) for prompt in prompts]
        saves = [
            self.client.save_named(list(self.batches(prompt, hit, rank)), **options)
            for prompt, hit in zip(prompts, hits, strict=True)
            for rank in range(SHARDS)
        ]
        for save in saves:
            save.wait().check()


@contextlib.contextmanager
def engine_of(node, hybrid):
    rings = {"load_ring_bytes": 4 << 20, "save_ring_bytes": 32 << 20}
    with terrace.Client(node.endpoint, device="cpu", deadline=60, **rings) as client:
        yield Engine(client, hybrid)


def node_with_drives(folder, count, mib, *options):
    drives = ",".join(str(folder / f"drive{drive}") for drive in range(count))
    return LocalNode(
        "--dram-bytes", "32MiB", "--data-directory", str(folder / "data"), "--data-file", drives,
        "--nvme-bytes", f"{mib}MiB", "--checkpoint-write-delay-s", "0", *options,
    )  # fmt: skip


def metric(node, name):
    return scrape(node.metrics_port).total(f"terrace_storage_{name}")


def of_each_drive(node, name):
    series = scrape(node.metrics_port).series(f"terrace_storage_device_{name}")
    return [each.value for each in series]


class SlowDriveError(AssertionError):
    """A test failed after its node had counted a drive as slow."""


@contextlib.contextmanager
def engine_over_steady_drives(node, hybrid, slow_before=0):
    """A busy machine can stall a drive's writes. The node then gives that drive no objects for
    10 s, which changes how the prompts are spread. `slow_before`: the count before a restart."""
    with engine_of(node, hybrid) as engine:
        try:
            yield engine
        except AssertionError as failure:
            if slow_before + metric(node, "device_slow_total") > 0:
                raise SlowDriveError from failure
            raise


def repeated_after_a_slow_drive(test):
    @functools.wraps(test)
    def repeat(**arguments):
        for _ in range(REPEATS_MAX):
            try:
                return test(**arguments)
            except SlowDriveError:
                print("a drive was slow, so the test runs again")
        return test(**arguments)

    return repeat


def written_for(node, engine, prompts):
    """The bytes that each drive gets for the prompts."""
    before = of_each_drive(node, "written_bytes_total")
    for prompt in prompts:
        engine.serve(prompt, durability="nvme")
    after = of_each_drive(node, "written_bytes_total")
    return [end - begin for begin, end in zip(before, after, strict=True)]


@each_model
@pytest.mark.parametrize("shared_runs", [0, 2])
@repeated_after_a_slow_drive
def test_a_dead_drive_costs_its_share_of_the_conversations(tmp_path, hybrid, shared_runs):
    prompts = [runs("system", shared_runs) + runs(talk, 4) for talk in range(64)]
    with folder_in_memory(tmp_path) as folder, node_with_drives(folder, 8, 64) as node:
        with engine_of(node, hybrid) as engine:
            for prompt in [each[:-2] for each in prompts] + prompts:
                engine.serve(prompt)
        spare_bytes = shared_runs * (256 << 10)
        until(lambda: metric(node, "spare_bytes") == spare_bytes, "the prefix has spare copies")
        slow_before = metric(node, "device_slow_total")
        assert node.stop() == 0
        (folder / "drive0").unlink()  # it got the first prompt
        node.start()
        with engine_over_steady_drives(node, hybrid, slow_before) as engine:
            assert 0.8 <= engine.hits(prompts) < 1


@each_model
@repeated_after_a_slow_drive
def test_full_drives_take_turns_so_the_oldest_prompts_leave(tmp_path, hybrid):
    prompts = [runs(talk, 8) for talk in range(480)]  # the drives hold about 240
    with folder_in_memory(tmp_path) as folder, node_with_drives(folder, 8, 64) as node:
        with engine_over_steady_drives(node, hybrid) as engine:
            for prompt in prompts:
                engine.serve(prompt, durability="nvme")
            assert engine.hits(prompts[:120]) < 0.05
            assert engine.hits(prompts[-160:]) > 0.95
        slow_before = metric(node, "device_slow_total")
        assert node.stop() == 0
        (folder / "drive0").unlink()
        node.start()
        with engine_over_steady_drives(node, hybrid, slow_before) as engine:
            assert engine.hits(prompts[-160:]) > 0.75


@repeated_after_a_slow_drive
def test_growing_conversations_keep_to_their_full_drives(tmp_path):
    """Victims of a low priority are young, which is no reason to leave their drive."""
    drives = 8
    draw = random.Random(1)
    turns = dict.fromkeys(range(40), 1)  # of the running conversations
    with folder_in_memory(tmp_path) as folder, node_with_drives(folder, drives, 64) as node:
        with engine_over_steady_drives(node, hybrid=False) as engine:
            for _ in range(2000):
                talk = draw.choice(list(turns))
                turns[talk] += 1
                engine.retention = terrace.Retention(priority="low") if talk % 3 == 0 else None
                engine.serve(runs(talk, 2 * turns[talk]), durability="nvme")
                if turns[talk] == 10:
                    turns[max(turns) + 1] = 1
                    del turns[talk]
            served = {talk: runs(talk, 2 * count) for talk, count in turns.items() if count > 1}
            assert engine.hits([served[talk] for talk in served if talk % 3 != 0]) == 1
            prompts = list(served.values())
            with_all_drives = engine.hits(prompts)
        shares = []
        for drive in range(drives):
            assert node.stop() == 0
            (folder / f"drive{drive}").rename(folder / "away")
            node.start()
            with engine_of(node, hybrid=False) as engine:
                shares.append(engine.hits(prompts) / with_all_drives)
            (folder / "away").rename(folder / f"drive{drive}")
        assert 0.8 <= sum(shares) / drives < 1, shares


@repeated_after_a_slow_drive
def test_the_forks_of_one_prompt_leave_a_drive_that_they_would_overrun(tmp_path):
    """An agent that edits its context forks at many depths, so no prefix counts as shared."""
    trunk = runs("trunk", 24)
    forks = [trunk[: 1 + fork // 2] + runs(f"fork{fork}", 12) for fork in range(40)]  # two drives
    with (
        folder_in_memory(tmp_path) as folder,
        node_with_drives(folder, 8, 64) as node,
        engine_over_steady_drives(node, hybrid=False) as engine,
    ):
        for prompt in [runs(talk, 8) for talk in range(260)] + [trunk]:
            engine.serve(prompt, durability="nvme")
        written = [written_for(node, engine, [fork]) for fork in forks]
        assert engine.hits(forks) == 1
        # A fork moves between the saves of two ranks, and then as a whole.
        assert max(sum(size > 0 for size in sizes) for sizes in written) <= 2


@pytest.mark.parametrize("pinned_runs", [243, 244, 245])  # about 31/32 of the drive
@repeated_after_a_slow_drive
def test_a_drive_that_pins_nearly_fill_gets_few_prompts(tmp_path, pinned_runs):
    pinned = runs("pinned", pinned_runs)
    prompts = [runs(talk, 8) for talk in range(150)]
    quota = ("--namespace-pinned-bytes-max", "64MiB")
    with (
        folder_in_memory(tmp_path) as folder,
        node_with_drives(folder, 3, 64, *quota) as node,
        engine_over_steady_drives(node, hybrid=False) as engine,
    ):
        drain(node, 1)
        drain(node, 2)
        engine.retention = terrace.Retention(pin=True)
        for begin in range(0, pinned_runs, 16):
            engine.serve(pinned[begin : begin + 16], durability="nvme")
        engine.retention = None
        drain(node, 1, "--undo")
        drain(node, 2, "--undo")
        written = written_for(node, engine, prompts)
        assert written[0] < sum(written) / 8
        assert engine.hits(prompts[-20:]) > 0.8


@repeated_after_a_slow_drive
def test_a_drive_that_was_away_gets_only_its_share_of_the_prompts(tmp_path):
    prompts = [runs(talk, 8) for talk in range(500)]
    with (
        folder_in_memory(tmp_path) as folder,
        node_with_drives(folder, 8, 64) as node,
        engine_over_steady_drives(node, hybrid=False) as engine,
    ):
        written_for(node, engine, prompts[:260])
        drain(node, 0)
        assert written_for(node, engine, prompts[260:468])[0] == 0
        drain(node, 0, "--undo")
        written = written_for(node, engine, prompts[468:])
        assert 0 < written[0] < sum(written) / 4


@repeated_after_a_slow_drive
def test_full_drives_take_turns_with_the_objects_of_an_old_client(tmp_path):
    batches = [runs(f"old{batch}", 8) for batch in range(250)]
    with (
        folder_in_memory(tmp_path) as folder,
        node_with_drives(folder, 8, 64) as node,
        engine_over_steady_drives(node, hybrid=False) as engine,
    ):
        old = engine.client.namespace("old", terrace.Fingerprint("old"))
        for names in batches:
            old.put(old.raw_keys(names), [bytes(252 << 10)] * 8, durability="nvme").wait().check()
        for talk in range(60):
            engine.serve(runs(talk, 8), durability="nvme")
        for names in batches[125:]:
            assert set(old.lookup(old.raw_keys(names)).wait().check().codes) == {terrace.Status.OK}


@repeated_after_a_slow_drive
def test_full_drives_take_turns_after_a_kill_has_made_all_ages_alike(tmp_path):
    prompts = [runs(talk, 8) for talk in range(350)]
    with folder_in_memory(tmp_path) as folder, node_with_drives(folder, 8, 64) as node:
        slow_before = 0
        for some in prompts[:250], prompts[250:]:
            with engine_of(node, hybrid=False) as engine:
                for prompt in some:
                    engine.serve(prompt, durability="nvme")
            slow_before += metric(node, "device_slow_total")
            node.kill()
            node.start()
        with engine_over_steady_drives(node, False, slow_before) as engine:
            assert engine.hits(prompts[-180:]) >= 0.98


@each_model
@pytest.mark.parametrize(
    ("policy", "end"), [("learned", "stop"), ("learned", "kill"), ("lru", "stop")]
)
def test_after_a_restart_the_oldest_prompts_leave_whole(tmp_path, hybrid, policy, end):
    prompts = [runs(talk, 8) for talk in range(36)]
    with node_with_drives(tmp_path, 1, 64, "--policy", policy) as node:
        with engine_of(node, hybrid) as engine:
            for prompt in prompts[:28]:
                engine.serve(prompt, durability="nvme")
        getattr(node, end)()
        node.start()
        with engine_of(node, hybrid) as engine:
            for prompt in prompts[28:]:
                engine.serve(prompt, durability="nvme")
            assert engine.hits(prompts[:4]) == 0
            assert engine.hits(prompts[10:]) == 1


@each_model
def test_a_write_budget_buys_whole_segments(tmp_path, hybrid):
    prompts = [runs(talk, 37) for talk in range(12)]
    with node_with_drives(tmp_path, 1, 256, "--nvme-write-budget-gib-per-day", "1") as node:
        with engine_of(node, hybrid) as engine:
            for prompt in prompts:
                engine.serve(prompt)
        assert metric(node, "nvme_budget_refused_total") > 0

        def is_idle():
            before = metric(node, "demotions_total")
            time.sleep(0.5)
            return metric(node, "demotions_total") == before

        until(is_idle, "the writes have ended")
        node.restart()
        with engine_of(node, hybrid) as engine:
            usable = sum(hit + hybrid for hit in map(engine.hit, prompts) if hit)
        assert SHARDS * usable == metric(node, "recovered_objects") > 0


def share_a_prefix(node, after_the_requests=lambda: None):
    with engine_of(node, hybrid=False) as engine:
        for talk in range(12):
            engine.serve(runs("system", 2) + runs(talk, 1), durability="nvme")
    after_the_requests()
    until(lambda: metric(node, "spare_bytes") == 512 << 10, "the prefix has spare copies")


def cli(*words):
    return subprocess.check_output([programs.path_of("terrace"), *map(str, words)], text=True)


def drain(node, device, *words):
    cli("--node", node.endpoint, "tier", "drain", "nvme", "--device", device, *words)


def test_the_status_of_a_new_node_shows_lru_order():
    with LocalNode("--dram-bytes", "8MiB") as node:
        assert "in LRU order; the learned" in cli("--node", node.endpoint, "node", "status")


@pytest.mark.parametrize("drive", [0, 1])
def test_an_emptied_drive_keeps_no_spare_copy(tmp_path, drive):
    with node_with_drives(tmp_path, 2, 64) as node:
        share_a_prefix(node)
        cli("--node", node.endpoint, "tier", "drain", "nvme", "--device", drive, "--empty")
        assert metric(node, "spare_bytes") == 0
        assert metric(node, 'used_bytes{tier="nvme"}') == (2 + 12) * (256 << 10)


def test_the_spare_copies_wait_for_a_drive_that_takes_no_objects(tmp_path):
    def undo():
        assert metric(node, "spare_bytes") == 0
        drain(node, 1, "--undo")

    with node_with_drives(tmp_path, 2, 64) as node:
        drain(node, 1)
        share_a_prefix(node, undo)


@pytest.mark.parametrize("drive", [0, 1])
@pytest.mark.parametrize("talks", [12, 80])
def test_the_checkpoint_of_a_shared_prefix_survives_a_drive(tmp_path, talks, drive):
    spare_bytes = (512 + 160) << 10  # two runs, and a state
    with node_with_drives(tmp_path, 2, 64, "--checkpoint-write-delay-s", "300") as node:
        drain(node, 1)  # so that all conversations precede the copies
        with engine_of(node, hybrid=True) as engine:
            engine.serve(runs("system", 2))
            for talk in range(talks):
                engine.serve(runs("system", 2) + runs(talk, 1))
        drain(node, 1, "--undo")
        until(lambda: metric(node, "spare_bytes") == spare_bytes, "the checkpoint has its copy")
        assert node.stop() == 0
        (tmp_path / f"drive{drive}").unlink()
        node.start()
        with engine_of(node, hybrid=True) as engine:
            assert engine.hit(runs("system", 2) + runs("new", 1)) == 2


@pytest.mark.parametrize("is_first", [True, False], ids=["before the branches", "after them"])
def test_any_checkpoint_of_a_shared_prefix_gets_its_copy_without_the_delay(tmp_path, is_first):
    shared_runs = 3 if is_first else 2
    talks = [runs("system", shared_runs) + runs(talk, 1) for talk in range(12)]
    prompts = [runs("system", 2), *talks] if is_first else [*talks, runs("system", 2)]
    spare_bytes = (256 * shared_runs + 160) << 10  # the runs, and a state
    with node_with_drives(tmp_path, 2, 64, "--checkpoint-write-delay-s", "300") as node:
        with engine_of(node, hybrid=True) as engine:
            for prompt in prompts:
                engine.serve(prompt)
        until(lambda: metric(node, "spare_bytes") == spare_bytes, "the checkpoint has its copy")
        node.kill()
        node.start()
        with engine_of(node, hybrid=True) as engine:
            assert engine.hit(runs("system", shared_runs) + runs("new", 1)) == 2


def test_a_restarted_node_copies_the_many_prefixes_that_lack_a_spare_copy(tmp_path):
    prefixes = 40
    with node_with_drives(tmp_path, 2, 256) as node:
        drain(node, 1)
        with engine_of(node, hybrid=False) as engine:
            for talk in range(8):
                for prefix in range(prefixes):
                    engine.serve(runs(prefix, 1) + runs(f"{prefix}-{talk}", 1), durability="nvme")
        assert metric(node, "spare_bytes") == 0
        node.restart()  # which ends the drain
        until(lambda: metric(node, "spare_bytes") == prefixes * (256 << 10), "all have copies")


@pytest.mark.parametrize(("old_talks", "shared_runs", "room_runs"), [(16, 16, 8), (15, 24, 16)])
def test_a_full_second_drive_causes_no_writes_for_spare_copies(
    tmp_path, old_talks, shared_runs, room_runs
):
    written = 'write_bytes_total{tier="nvme"}'
    with (
        folder_in_memory(tmp_path) as folder,  # a drive that stalls sends its prompts to the other
        node_with_drives(folder, 2, 64) as node,
        engine_of(node, hybrid=False) as engine,
    ):
        drain(node, 0)
        for talk in range(old_talks):
            engine.serve(runs(f"old{talk}", 16), durability="nvme")
        drain(node, 0, "--undo")
        before = metric(node, written)
        for talk in range(20):
            engine.serve(runs("system", shared_runs) + runs(talk, 1), durability="nvme")
        time.sleep(1.5)  # for a scan
        spare_bytes = metric(node, "spare_bytes")
        assert spare_bytes < room_runs * (256 << 10)
        assert metric(node, written) - before == (shared_runs + 20) * (256 << 10) + spare_bytes


def test_a_drive_becomes_empty_while_spare_copies_are_written(tmp_path):
    with node_with_drives(tmp_path, 3, 256) as node:
        drain(node, 1)
        drain(node, 2)
        with engine_of(node, hybrid=False) as engine:
            for talk in range(8):
                for prefix in range(5):
                    engine.serve(runs(prefix, 16) + runs(f"{prefix}-{talk}", 1), durability="nvme")
        node.restart()  # which ends the drains
        until(lambda: metric(node, "spare_bytes") > 0, "the copies have begun", pause=0)
        drain(node, 0, "--empty")
        assert node.stop() == 0
        (tmp_path / "drive0").unlink()
        node.start()
        assert metric(node, "device_missing_objects") == 0


def test_smaller_drives_keep_the_shared_prefix(tmp_path):
    with node_with_drives(tmp_path, 2, 128) as node:
        with engine_of(node, hybrid=False) as engine:
            for talk in range(36):  # so the prefix and its spare copies lie in the upper halves
                engine.serve(runs(f"old{talk}", 16), durability="nvme")
        share_a_prefix(node)
        for drive in (0, 1):
            cli("--node", node.endpoint, "tier", "resize", "nvme", "64MiB", "--device", drive)
        node.restart()
        assert metric(node, "recovery_dropped_rows_total") == 0
        with engine_of(node, hybrid=False) as engine:
            assert engine.hit(runs("system", 2)) == 2
    cli("fsck", tmp_path / "data", "--data-file", f"{tmp_path}/drive0,{tmp_path}/drive1")


@pytest.mark.parametrize("drive", [0, 1])
def test_fsck_accepts_a_store_that_lives_on_its_spare_copies(tmp_path, drive):
    with node_with_drives(tmp_path, 2, 64) as node:
        share_a_prefix(node)
    (tmp_path / f"drive{drive}").unlink()
    with (
        node_with_drives(tmp_path, 2, 64, "--forget-missing-devices=true") as node,
        engine_of(node, hybrid=False) as engine,
    ):
        assert engine.hit(runs("system", 2)) == 2
    cli("fsck", tmp_path / "data", "--data-file", f"{tmp_path}/drive0,{tmp_path}/drive1")


@pytest.mark.parametrize("policy", ["learned", "lru"])
def test_dram_alone_evicts_the_runs_of_a_hybrid_prompt_with_its_checkpoint(policy):
    prompts = [runs(talk, 24) for talk in range(8)]  # each takes a fifth of DRAM
    with (
        LocalNode("--dram-bytes", "32MiB", "--policy", policy) as node,
        engine_of(node, hybrid=True) as engine,
    ):
        for prompt in prompts:
            engine.serve(prompt)
            assert metric(node, "unreachable_bytes") == 0
        assert [engine.hit(prompt) for prompt in prompts] == [0] * 3 + [24] * 5


@pytest.mark.parametrize("policy", ["learned", "lru"])
def test_dram_alone_evicts_a_window_as_a_whole(policy):
    prompts = [runs(talk, 24) for talk in range(4)]  # they leave room for a few short ones
    with (
        LocalNode("--dram-bytes", "32MiB", "--policy", policy) as node,
        engine_of(node, hybrid=True) as engine,
    ):
        engine.window = 8
        for prompt in prompts:
            engine.serve(prompt)
        for talk in range(64):
            engine.serve(runs(f"short{talk}", 1))
            for prompt in prompts:
                has_runs = engine.found(engine.attention, [prompt[0] + b"-", prompt[0]])[-1]
                assert engine.hit(prompt) == (24 if has_runs else 0)
        assert [engine.hit(prompt) for prompt in prompts[:2]] == [0, 0]


@pytest.mark.parametrize("policy", ["learned", "lru"])
def test_an_earlier_window_leaves_without_the_blocks_that_the_next_one_shares(policy):
    prompt = runs("talk", 30)
    only_earlier = prompt[16:22]
    with (
        LocalNode("--dram-bytes", "32MiB", "--policy", policy) as node,
        engine_of(node, hybrid=True) as engine,
    ):
        engine.window = 8
        engine.serve(prompt[:24])
        engine.serve(prompt)
        dense = Engine(engine.client, hybrid=False)
        for talk in range(128):
            if all(engine.found(engine.states, only_earlier)):
                dense.serve(runs(talk, 1))
        assert not all(engine.found(engine.states, only_earlier))
        assert engine.hit(prompt) == len(prompt)


@pytest.mark.parametrize("policy", ["learned", "lru"])
def test_the_window_of_a_prompt_stays_as_long_as_that_of_its_answer(policy):
    talks = [runs(talk, 22) for talk in range(4)]
    with (
        LocalNode("--dram-bytes", "32MiB", "--policy", policy) as node,
        engine_of(node, hybrid=True) as engine,
    ):
        engine.window = 8
        for talk in talks:
            engine.serve(talk[:20])
        for talk in talks:
            engine.answer(talk, 20)
        dense = Engine(engine.client, hybrid=False)
        for talk in range(60):  # these take the room of two conversations
            dense.serve(runs(f"short{talk}", 1))
        assert [engine.hit(talk) for talk in talks] == [0, 0, 22, 22]


def test_the_quota_of_one_deployment_leaves_the_prompts_of_another_reachable():
    with (
        LocalNode("--dram-bytes", "32MiB", "--namespace-bytes-max", "4MiB") as node,
        engine_of(node, hybrid=False) as first,
    ):
        second = Engine(first.client, hybrid=False, name="second")
        for engine in (first, second):
            engine.serve(runs("both", 7))
        first.serve(runs("first", 15))
        assert first.hit(runs("both", 7)) < second.hit(runs("both", 7))
        assert metric(node, "unreachable_bytes") == 0


def test_another_deployment_saves_an_evicted_prompt_before_the_node_has_learned_its_request():
    def learned_requests():
        return scrape(node.metrics_port).total("terrace_server_learned_requests_total")

    def saved_before_learning(attempt):
        prompt = runs(f"both{attempt}", 4)
        first.serve(prompt)
        first.serve(runs(f"other{attempt}", 32))
        assert first.hit(prompt) == 0
        requests = 1 + attempt * (3 + backlog) + 1
        until(lambda: learned_requests() == requests, "the node has learned all requests")
        lookups = [first.client.lookup_named([long_prompt]) for _ in range(backlog)]
        for lookup in lookups:
            lookup.wait().check()
        second.serve(prompt)
        unreachable_bytes = metric(node, "unreachable_bytes")
        has_waited = learned_requests() <= requests + backlog
        assert second.hit(prompt) == len(prompt)
        assert unreachable_bytes == 0
        return has_waited

    backlog = 24  # requests, which take the node longer to learn than a save takes
    with LocalNode("--dram-bytes", "8MiB") as node, engine_of(node, hybrid=False) as first:
        second = Engine(first.client, hybrid=False, name="second")
        names = terrace.Names.of(runs("long", 2048))
        long_prompt = terrace.NamedPart(terrace.Shards(first.attention), names)
        assert any(saved_before_learning(attempt) for attempt in range(10))


@pytest.mark.parametrize("count", [1, 4, 16])
def test_a_burst_of_twice_the_dram_leaves_it_full_of_prefixes(count):
    fitting = 32  # runs
    prompts = [runs(talk, 2 * fitting // count) for talk in range(count)]
    with LocalNode("--dram-bytes", "8MiB") as node, engine_of(node, hybrid=False) as engine:
        engine.serve(*prompts)
        assert sum(map(engine.hit, prompts)) >= fitting - 2  # the watermark, and a begun unit
