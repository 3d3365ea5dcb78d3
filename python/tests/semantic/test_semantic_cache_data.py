"""terrace.SemanticCache with the default embedding, on public data, through a real node."""

import random

import huggingface_hub
import pytest
import semantic_data as data
from manual_examples import programs
from terrace.semantic import FixedThreshold, OnnxEmbedding, SemanticCache, SimilarAnswers
from terrace.semantic.embedding import DEFAULT_MODEL

needs_data = pytest.mark.skipif(not data.FOLDER.is_dir(), reason=data.MISSING)


@pytest.fixture(scope="module")
def model():
    return OnnxEmbedding()


def make(client, model, name, **options):
    return SemanticCache(client, name=name, embedding=model, deadline=10, seed=1, **options)


@needs_data
def test_a_part_of_banking77(client, model):
    questions = data.banking77()
    intents = set(sorted({intent for _, intent in questions})[::6])
    stream = random.Random(1).sample([row for row in questions if row[1] in intents], 1000)
    embedding = data.Remembered(model, [question for question, _ in stream])
    outcomes = data.play(make(client, embedding, "banking", error_rate=0.05), stream)
    assert max(third.wrong for third in data.thirds(outcomes)) <= 0.05
    assert data.thirds(outcomes)[2].hits >= 0.45


@needs_data
def test_the_rate_holds_on_pairs_that_break_a_fixed_threshold(client, model):
    stream = random.Random(1).sample(data.pairs()[600:900], 300)
    embedding = data.Remembered(model, [text for text, _ in stream])
    canary = make(client, embedding, "pairs-fixed", decision=FixedThreshold(0.85))
    assert data.score(data.play(canary, stream)).wrong > 0.05
    learned = make(client, embedding, "pairs", error_rate=0.05)
    assert data.score(data.play(learned, stream)).wrong <= 0.05
    # Hardly a hit is safe among the pairs. The same cache must still hit where that is safe.
    questions = data.banking77()
    intents = set(sorted({intent for _, intent in questions})[::20])
    easy = random.Random(1).sample([row for row in questions if row[1] in intents], 400)
    later = data.score(data.play(learned, easy))
    assert later.wrong <= 0.05
    assert later.hits >= 0.2, later


@needs_data
def test_the_same_question_in_another_dialogue(client, model):
    def play(dialogue):
        cache = make(client, model, "cast", decision=FixedThreshold(0.85), dialogue=dialogue)
        return data.play_dialogues(cache, data.cast()[:5])

    hits = play("similar")
    assert hits["other"] <= 0.05
    assert hits["same"] == 1
    assert hits["retyped"] > 0.8
    assert play("ignore")["other"] > 0.9


def test_a_text_does_not_hit_on_the_part_that_the_model_reads(client, model):
    cache = make(client, model, "unread", decision=FixedThreshold(0.8))
    long = "The customer wrote about a card. " * 60
    for stored, other in ((long + "Summarize.", long + "Translate."), ("Explain 🙂", "Explain 🙁")):
        assert model.embed(stored) == model.embed(other)
        assert cache.store(stored, "answer")
        assert (cache.check(stored).hit, cache.check(other).hit) == (True, False)
    why = {"role": "user", "content": "Why?"}
    assert cache.store([{"role": "assistant", "content": long + "Yes."}, why], "answer")
    assert not cache.check([{"role": "assistant", "content": long + "Maybe."}, why])


def test_a_folder_gives_the_model_of_the_hub_and_a_batch_the_same_vectors(model, tmp_path):
    for name in ("onnx/model.onnx", "tokenizer.json"):
        cached = huggingface_hub.hf_hub_download(DEFAULT_MODEL, name, local_files_only=True)
        (tmp_path / name.split("/")[-1]).symlink_to(cached)
    local, texts = OnnxEmbedding(tmp_path), ["Where is the card that I have ordered?", "Hi"]
    assert (local.identity, local.dimensions) == (model.identity, 384)
    for vector, text in zip(local.embed_batch(texts), texts, strict=True):
        assert list(vector) == pytest.approx(list(model.embed(text)), abs=1e-5)


def test_similar_answers(model):
    same = SimilarAnswers(model)
    stored = "A new card is sent from Leeds and usually arrives at your home within 5 working days."
    fresh = "Your new card is sent from Leeds, and it normally reaches your home in 5 working days."
    assert same(stored, fresh)
    for old, new in (("5", "7"), ("Leeds", "York"), ("normally", "never")):
        assert not same(stored, fresh.replace(old, new))


def test_the_program_of_the_manual(node, capsys):
    (program,) = programs("docs/semantic/cache.md")
    exec(program.replace('"127.0.0.1:7410"', f'"{node.endpoint}", deadline=10'), {})
    assert capsys.readouterr().out == "empty None\nidentical Paris.\n"
