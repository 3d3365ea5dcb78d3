"""The search that both engines share, over a real node. The oracle is a list of the stored keys."""

import ctypes
import random

import pytest
import terrace
from terrace.engines.core.runs import PageNames, names_of
from terrace.engines.core.search.group_namespace import GroupNamespace
from terrace.engines.core.search.prefix_search import PrefixSearch
from terrace.engines.core.search.prompt_probe import PromptFacts, PromptProbe
from terrace.engines.core.search.rules import GroupRule, ResumeRule
from terrace.engines.core.search.seen_prompts import SeenPrompts

RUN_PAGES = 256
PAGES = 40 * RUN_PAGES
DEADLINE_SECONDS = 30


class Prompt:
    """Its pages have one token. A prefix needs the last `window` pages of the second group."""

    def __init__(self, client, seed, window):
        self.names = PageNames.of([f"{seed:4}{page:8}" for page in range(PAGES)], b"")
        self._client = client
        self._memory = bytearray(PAGES * 16)
        self.groups = [
            self._open(GroupRule(0, 1, full=True), RUN_PAGES),
            self._open(GroupRule(1, 1, window), 1),
        ]

    def _open(self, rule, run_pages):
        model = terrace.Fingerprint("search", tokens_per_chunk=1, layers=[terrace.Layer.opaque(16)])
        namespace = self._client.namespace(f"search-{rule.group}", model)
        if run_pages > 1:
            namespace.open_runs(run_pages)
        return GroupNamespace(rule, (b"",), namespace, 16, 1, run_pages)

    def store(self, group, pages):
        address = ctypes.addressof(ctypes.c_char.from_buffer(self._memory))
        pool = terrace.Pool([terrace.Plane(address, 16, 16, PAGES, 0)])
        shards = terrace.Shards([terrace.Shard(group.namespace, b"", pool)])
        runs = b"\1" * (pages.stop // RUN_PAGES)
        batch = self.names.blocks(shards, pages.start, pages, group.run_blocks, runs)
        self._client.save_named([batch], deadline=DEADLINE_SECONDS).wait().check()

    def search(self, cached=0):
        """Returns the hit, and the keys that it has asked for in each lookup."""
        probe = PromptProbe(self._client, PromptFacts(b""), DEADLINE_SECONDS)
        resume = ResumeRule(1)
        search = PrefixSearch(probe, self.groups, self.names, 1, resume, cached_tokens=cached)
        stages = search.find(PAGES, PAGES, counted=False, lease=0), search.find_checkpoint(PAGES, 0)
        keys = [len(each.wait().codes) for stage in stages for (each,) in stage]
        return search.answer(PAGES).hit_tokens, keys


@pytest.fixture
def client(own_node):
    with terrace.Client(own_node.endpoint, device="test") as opened:
        yield opened


@pytest.mark.parametrize("seed", range(8))
def test_a_hit_ends_at_the_last_checkpoint_within_the_stored_runs(client, seed):
    chance = random.Random(seed)
    window = chance.choice([1, 1, 3, 128])
    prompt = Prompt(client, seed, window)
    stored = chance.randrange(1, PAGES // RUN_PAGES) * RUN_PAGES
    ends = chance.sample(range(window, PAGES, 2 * window + 1), 3)
    prompt.store(prompt.groups[0], range(stored))
    for end in ends:
        prompt.store(prompt.groups[1], range(end - window, end))
    assert prompt.search()[0] == max((end for end in ends if end <= stored), default=0)


def test_a_near_state_costs_no_scan_of_the_whole_prompt(client):
    prompt = Prompt(client, 0, window=1)
    prompt.store(prompt.groups[0], range(PAGES))
    prompt.store(prompt.groups[1], range(PAGES - 1000, PAGES - 999))
    hit, (_, *scans) = prompt.search()
    assert hit == PAGES - 999
    assert sum(scans) < PAGES // 4


def test_the_nodes_need_not_have_what_the_engine_has(client):
    prompt = Prompt(client, 0, window=1024)
    cached = PAGES - RUN_PAGES
    for group in prompt.groups:
        prompt.store(group, range(cached, PAGES))
    assert (prompt.search()[0], prompt.search(cached)[0]) == (0, PAGES)


def test_windows_beyond_a_lookups_limits_are_asked_for_where_the_runs_end(client, monkeypatch):
    prompt = Prompt(client, 0, window=3)
    prompt.store(prompt.groups[0], range(4 * RUN_PAGES))
    prompt.store(prompt.groups[1], range(4 * RUN_PAGES - 3, 4 * RUN_PAGES))
    monkeypatch.setattr(terrace._library, "PROMPT_KEYS_MAX", PAGES + 100)
    assert prompt.search() == (4 * RUN_PAGES, [PAGES, PAGES + 3 + 4])


@pytest.mark.parametrize("page_tokens", [1, 64, 1024])
def test_a_prompt_is_seen_only_if_it_continues_a_whole_earlier_one(page_tokens):
    def prompt(owner, pages):
        return [b"%s %d" % (b"shared" if page < 512 else owner, page) for page in range(pages)]

    seen = SeenPrompts(page_tokens)
    seen.add(prompt(b"a", 515))
    asked = [(b"a", 515), (b"a", 2000), (b"a", 514), (b"b", 515), (b"b", 2000)]
    found = [seen.has_beginning_of(prompt(*each)) for each in asked]
    assert found == [True, True, False, False, False]


@pytest.mark.parametrize("pages", [slice(None), slice(3, 7), slice(1, None, 4), slice(20, 30)])
def test_page_names_slice_as_a_list_does(pages):
    hashes = [f"{page:02}" for page in range(10)]
    right = [each.encode() for each in hashes][pages]
    names = PageNames.of(hashes, b"")[pages]
    assert list(names) == names_of(names).unpack() == right
