"""Goal: SGLang hits what its linker and its HiCache backend stored with a release.
Method: the same prompt for each adapter, in an engine that has a process of its own.

An archive has a node's data directory, a tiny model, and what the engine answered and hit.
"""

import json
import os
import random
import time

import pytest
import releases
from matrix.processes import Child
from sglang_engine import Engine, hicache, linker, write_model
from terrace.local_node import LocalNode

ARCHIVE = "sglang_store.tar.zst"
MODEL = "dense"
ADAPTERS = (linker, hicache)  # the place of each is the seed of its prompt
TOKEN_IDS = range(10, 300)
PROMPT_TOKENS = 660
PAGE_TOKENS = 64
SAVE_SECONDS = 3
# The long deadlines keep a busy machine from deciding the result.
DEADLINES = {"find_deadline": 20, "load_deadline": 20}


def ask(folder, options, seed, saves_first):
    os.chdir(folder)  # the keys of d09cd36's linker cover the model's path as it is typed
    prompt = random.Random(seed).choices(TOKEN_IDS, k=PROMPT_TOKENS)
    engine = Engine(MODEL, page_size=PAGE_TOKENS, **options)
    if saves_first:
        engine.ask(prompt)
        time.sleep(SAVE_SECONDS)
    answer = engine.ask(prompt)
    return {"tokens": answer.tokens, "cached": answer.cached}


def answers_by_adapter(folder, saves_first=False):
    answers = {}
    with LocalNode(*releases.node_options(folder)) as node:
        for seed, adapter in enumerate(ADAPTERS):
            options = adapter(node.endpoint, **DEADLINES)
            answers[adapter.__name__] = Child(ask, folder, options, seed, saves_first).result()
    return answers


@pytest.mark.parametrize("archive", releases.files_named(ARCHIVE), ids=releases.release_of)
def test_sglang_hits_what_it_stored_with_a_release(archive):
    with releases.unpacked(archive) as folder:
        stored = json.loads((folder / "answers.json").read_text())
        answers = answers_by_adapter(folder)
    for adapter, now in answers.items():
        then = stored[adapter]
        assert now["tokens"] == then["tokens"], f"{adapter}: other tokens"
        assert now["cached"] >= then["cached"] > 0, f"{adapter}: stored KV is lost"


def write(folder):
    """Fills the folder with what this build stores."""
    Child(write_model, str(folder / MODEL), MODEL).result()
    answers = answers_by_adapter(folder, saves_first=True)
    (folder / "answers.json").write_text(json.dumps(answers))
