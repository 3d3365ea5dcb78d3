"""What terrace.SemanticCache refuses, and what it needs."""

import subprocess
import sys

import pytest
from conftest import ROOT
from terrace.semantic import OnnxEmbedding
from test_semantic_cache import chat, make


@pytest.fixture
def cache(client):
    return make(client)


def test_the_callers_vectors_need_no_package(node):
    script = (
        "from terrace.semantic import *\n"
        f"cache = SemanticCache({node.endpoint!r}, decision=FixedThreshold(), deadline=9)\n"
        "cache.store('a', 'answer', vector=[1, 0])\n"
        "print(cache.check('b', vector=[9, 1]).answer)\n"
        "cache.check('b')"
    )
    command = [sys.executable, "-S", "-c", script]
    ran = subprocess.run(command, cwd=ROOT / "python", capture_output=True, text=True, check=False)
    assert ran.stdout == "answer\n"
    assert "pip install huggingface_hub numpy onnxruntime 'tokenizers<1'" in ran.stderr


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"prompt": " \n"}, "question is empty"),
        ({"prompt": []}, "prompt is empty"),
        ({"prompt": None}, "must be a string"),
        ({"prompt": "x" * 100_001}, "at most 100000"),
        ({"prompt": chat("q", system="x" * 4_000_001)}, "more than 4000000"),
        ({"vector": [1.0] * 47}, "47 values.*48"),
        ({"vector": [1.0] * 5000}, "1 to 4096"),
        ({"vector": []}, "0 values"),
        ({"vector": [float("nan")] * 48}, "NaN"),
        ({"vector": [0] * 48}, "all zero"),
        ({"vector": [[1.0] * 48]}, "flat"),
        ({"scope": object()}, "contains a object"),
    ],
)
def test_bad_requests(cache, arguments, message):
    cache.store("card lost", "answer")
    with pytest.raises(ValueError, match=message):
        cache.check(**{"prompt": "card"} | arguments)
    with pytest.raises(ValueError, match=message):
        cache.store(answer="answer", **{"prompt": "card"} | arguments)


def test_a_size_that_differs_from_that_of_another_process(client):
    make(client, name="sizes").store("card lost", "answer")
    with pytest.raises(ValueError, match="48"):
        make(client, name="sizes").check("card", vector=[1, 2, 3])


def test_bad_answers_and_options(cache, client, tmp_path):
    for bad in (
        {"answer": ""},
        {"answer": "x" * 1_000_001},
        {"answer": b"x"},
        {"ttl": 0},
        {"staticity": 11},
        {"cost": -1},
    ):
        with pytest.raises(ValueError, match=next(iter(bad))):
            cache.store("card", **{"answer": "a"} | bad)
    for bad in (
        {"error_rate": 2},
        {"dialogue": "no"},
        {"deadline": 0},
        {"embedding": 3},
        {"durability": "x"},
    ):
        with pytest.raises(ValueError, match=next(iter(bad))):
            make(client, **bad)
    with pytest.raises(FileNotFoundError, match=r"tokenizer\.json"):
        OnnxEmbedding(tmp_path)
