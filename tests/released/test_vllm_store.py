"""Goal: vLLM hits the runs, shards, tails and checkpoints of sliding windows that it stored with a
release, and nothing that was purged. Method: the same prompts, with the connector's default layout.

An archive has a node's data directory, two tiny models, and what the engine answered and hit.
"""

import json
import subprocess

import pytest
import releases
from terrace.local_node import LocalNode
from vllm_engine import Engine, prompt, write_model

ARCHIVE = "vllm_store.tar.zst"
MODELS = {"dense": {"layers": 2}, "window": {"layers": 2, "window": 64}}
PURGED_SALT = "erased"
KEPT_PROMPTS = [prompt(1, 600), prompt(2, 200), prompt(3, 300) | {"cache_salt": "kept"}]
PROMPTS = [*KEPT_PROMPTS, prompt(4, 300) | {"cache_salt": PURGED_SALT}]
ANSWER_TOKENS = 4
STEPS_FOR_SAVES = 16
# The long deadlines keep a busy machine from deciding the result.
CONNECTOR_OPTIONS = {"always_load": True, "find_deadline": 20, "load_deadline": 20}


def ask(model_folder, node, saves_first=False):
    """Returns the answer of a new engine to PROMPTS."""
    engine = Engine(str(model_folder), {"endpoints": node.endpoint, **CONNECTOR_OPTIONS})
    try:
        if saves_first:
            engine.answer(PROMPTS, tokens=ANSWER_TOKENS)
            engine.answer([prompt(9, 8)], tokens=STEPS_FOR_SAVES)
        return engine.answer(PROMPTS, tokens=ANSWER_TOKENS)
    finally:
        engine.close()


@pytest.mark.parametrize("archive", releases.files_named(ARCHIVE), ids=releases.release_of)
def test_vllm_hits_what_it_stored_with_a_release(archive):
    with releases.unpacked(archive) as folder, LocalNode(*releases.node_options(folder)) as node:
        stored = json.loads((folder / "answers.json").read_text())
        for model in MODELS:
            answer = ask(folder / model, node)
            assert answer.tokens == stored[model]["tokens"], f"{model}: other tokens"
            *kept_hits, purged_hits = answer.cached
            for now, then in zip(kept_hits, stored[model]["cached"], strict=True):
                assert now >= then > 0, f"{model}: stored KV is lost"
            assert purged_hits == 0, f"{model}: purged KV is back"


def write(folder):
    """Fills the folder with what this build stores."""
    stored = {}
    with LocalNode(*releases.node_options(folder)) as node:
        for model, shape in MODELS.items():
            write_model(str(folder / model), **shape)
            answer = ask(folder / model, node, saves_first=True)
            assert all(answer.cached), answer
            stored[model] = {"tokens": answer.tokens, "cached": answer.cached[: len(KEPT_PROMPTS)]}
        command = [releases.PROGRAMS / "terrace", "--node", node.endpoint]
        subprocess.run([*command, "purge", "--cache-salt", PURGED_SALT, "--yes"], check=True)
    (folder / "answers.json").write_text(json.dumps(stored))
