"""The HiCache backend under conversations. The oracle is SGLang alone."""

from sglang_engine import Engine, hicache, write_model  # before sglang

# isort: split

import pytest
import sglang
from deadlines import PATIENT
from matrix.processes import in_own_process
from support.metrics import scrape
from terrace.local_node import LocalNode
from vllm_reuse import random_tokens

SYSTEM = random_tokens(0, 128)
OTHER_USER = SYSTEM + random_tokens(1, 70)
TURNS = 3
TURN_TOKENS = 330  # HiCache loads no fewer than 256
AS_IN_THE_MANUAL = {"hicache_host_memory_mode": "buffer_only"}


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return in_own_process(write_model, tmp_path_factory.mktemp("model"), "dense")


def converse(folder, options):
    """Returns the length of each turn's prompt, and its answer."""
    engine = Engine(folder, **options)
    engine.ask(OTHER_USER, flush=False)
    prompt = SYSTEM
    turns = []
    for turn in range(TURNS):
        prompt = prompt + random_tokens(10 + turn, TURN_TOKENS)
        answer = engine.ask(prompt, flush=turn == TURNS - 1)
        turns.append((len(prompt), answer))
        prompt = prompt + answer.tokens
    return turns


@pytest.fixture(scope="module")
def alone(folder):
    return [answer for _, answer in in_own_process(converse, folder, {"page_size": 64})]


@pytest.mark.parametrize(("page", "mode"), [(1, "buffer_only"), (64, "buffer_only"), (64, "cache")])
def test_a_restarted_engine_hits_behind_a_system_prompt(
    folder, alone, own_node, capfd, *, page, mode
):
    options = hicache(own_node.endpoint, **PATIENT)
    options |= {"page_size": page, "hicache_host_memory_mode": mode}
    first = in_own_process(converse, folder, options)
    restarted = in_own_process(converse, folder, options)
    for (_, computed), (tokens, loaded), right in zip(first, restarted, alone, strict=True):
        assert computed.equals(right)
        assert loaded.equals(right)
        assert computed.cached < loaded.cached == (tokens - 1) // page * page
    assert "Terrace: with" not in capfd.readouterr().err


@pytest.mark.parametrize(
    ("option", "value"),
    [
        ("hicache_write_policy", "write_back"),
        ("hicache_write_policy", "write_through_selective"),
        ("hicache_storage_prefetch_policy", "best_effort"),
    ],
)
def test_a_setting_that_misses_gets_a_warning(folder, alone, own_node, capfd, *, option, value):
    options = hicache(own_node.endpoint, **PATIENT) | {"page_size": 64}
    in_own_process(converse, folder, options)
    (_, answer), *_ = in_own_process(converse, folder, options | {option: value})
    assert answer.equals(alone[0])
    if value == "write_back" and sglang.__version__ not in ("0.5.23", "1.0.1"):
        assert answer.cached == (len(SYSTEM) + TURN_TOKENS) // 64 * 64  # it only stores late
    else:
        assert answer.cached == len(SYSTEM)
    assert f"Terrace: with --{option.replace('_', '-')} {value}," in capfd.readouterr().err


@pytest.mark.parametrize(("page", "node_bytes"), [(1, "128MiB"), (64, "28MiB")])
def test_conversations_hit_on_a_full_node(folder, page, node_bytes):
    """The node has room for about two waves of conversations."""
    waves = 4
    users = 6

    def serve(options):
        """Returns each answer with the tokens of the turn before it."""
        engine = Engine(folder, page_size=page, max_total_tokens=2048, **options)
        answers = []
        firsts = [SYSTEM + random_tokens(100 + user, 600) for user in range(waves * users)]
        for wave in range(waves):
            prompts = firsts[wave * users : (wave + 1) * users]
            for turn in range(TURNS):
                for user, prompt in enumerate(prompts):
                    answer = engine.ask(prompt, tokens=1, flush=user == users - 1)
                    known = (len(prompt) - TURN_TOKENS) // page * page if turn else 0
                    answers.append((answer, known))
                prompts = [each + random_tokens(10 + turn, TURN_TOKENS) for each in prompts]
        return answers

    right = in_own_process(serve, {})
    with LocalNode("--dram-bytes", node_bytes) as node:
        answers = in_own_process(serve, hicache(node.endpoint, **PATIENT) | AS_IN_THE_MANUAL)
        assert scrape(node.metrics_port).value('terrace_storage_evictions_total{tier="dram"}') >= 1
    assert all(ours.equals(its) for (ours, _), (its, _) in zip(answers, right, strict=True))
    missed = sum(max(known - answer.cached, 0) for answer, known in answers)
    print(f"the later turns have missed {missed} tokens")
    assert missed < 0.1 * waves * users * (TURNS - 1) * TURN_TOKENS
