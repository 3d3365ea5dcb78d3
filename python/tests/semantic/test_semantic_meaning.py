"""The comparisons of answers, and the default embeddings, with their real models."""

import itertools
import os
import pydoc_data.topics
import random
import socket
import subprocess
import sys
from difflib import SequenceMatcher

import pytest
import semantic_data as data
from answer_mutations import mutants
from conftest import ROOT
from terrace.semantic import FixedThreshold, SemanticCache, VCache, meaning, same_meaning
from terrace.semantic.embedding import ENGLISH, MULTILINGUAL
from terrace.semantic.encoder_graph import QUANTIZED, graph_of
from terrace.semantic.entailment import ENTAILMENT, Entailment
from terrace.semantic.language import IDENTIFIER, is_english
from terrace.semantic.meaning import same_statements
from test_semantic_cache import make, questions

STEPS = "open the cards tab in the app, choose the new card and tap the green button"
STORED = f"You can {STEPS}."
REWORDED = "In the app, go to the cards tab, select your new card and press the green button."


def likeness(first, second):
    return SequenceMatcher(None, *map(meaning.plain_words, (first, second))).quick_ratio()


@pytest.mark.parametrize(
    ("stored", "fresh", "same"),
    [
        (STORED, f"Sure! The quickest way is to {STEPS}. I hope that helps!", True),
        (STORED, f"To sort this out, {STEPS}. Feel free to ask again.", True),
        ("1. Unplug it.\n2. **Wait** a minute.", "Unplug it. Wait a minute.", True),
        (STORED, STORED.replace("green", "red"), None),
        ("It takes 5 days to arrive.", "It takes 7 days to arrive.", False),
        ("Yes. Thanks for asking!", "No. Thanks for asking!", False),
        ("Thanks for asking!", "Have a good day!", False),
        ("card_payment_fee_charged", "card_payment_wrong_exchange_rate", False),
        ("The answer is A.", "The answer is B.", False),
        ('{"name": "Ann", "city": "Leeds"}', '{"name": "Leeds", "city": "Ann"}', False),
    ],
)
def test_what_takes_no_model(stored, fresh, same):
    assert meaning.at_once(stored, fresh) is meaning.at_once(fresh, stored) is same
    assert same_statements(stored, fresh) is bool(same)


@pytest.mark.parametrize(
    "pair",
    [
        "The fee is refunded at the end of the month.|The fee is not refunded at the end of the month.",  # noqa: E501
        "Ann pays the rent to Bob every month.|Bob pays the rent to Ann every month.",
        "Freeze the card in the app.|Freeze the card in the app. A fee applies.",
        "Run this in the folder:\n```\nrm -r a\n```|Run this in the folder:\n```\nrm -r b\n```",
        "1. Back up the disk.\n2. Format the disk.|1. Format the disk.\n2. Back up the disk.",
        "Back up the disk. Erase all files.|Wipe all files and make a backup of the disk.",
        "Allowed:\n- pens\nForbidden:\n- knives|Allowed:\n- knives\nForbidden:\n- pens",
        "- Fruit\n  - figs\n- nuts\n- Bread|- Fruit\n  - figs\n  - nuts\n- Bread",
        "Ann: I pay the rent.\nBob: I cook.|Bob: The rent is paid by me.\nAnn: I do the cooking.",
        "The cheapest are rice, oats and beans.|The cheapest are beans, oats and rice.",
        "8. That is the number of its legs.|6. That is the number of its legs.",
        "1. Oktober ist der Termin.|Oktober ist der Termin.",
        "You can register for VAT this year.|You have to register for VAT this year.",
        "You might pay a fee on delivery.|You will have to pay a fee on delivery.",
        "The result is 2**10 or 2**11 bytes.|The result is 210 or 211 bytes.",
        "The line carries 5 MB per second.|The line carries 5 Mb per second.",
        "The loop ends when x != y holds.|The loop ends when x = y holds.",
        "No, refunds are given in cash.|No refunds are given in cash.",
        "The seal is loose. That is a problem.|The seal is loose. That is not a problem.",
        "You can call us. You must pay.|You must call us. You can pay.",
        "1. Excellent\n2. Good\n3. Poor|1. Good\n2. Excellent\n3. Poor",
        "State of the battery: excellent|State of the battery: okay",
        "The link works for an hour. Check your mail.|The link is not valid for an hour. See mail.",
        "It costs $5 and arrives in 7 days.|The price is $7, and it comes within 5 days.",
        "In general, yes. Dogs ride in a box.|In general, no. Dogs ride in a box.",
        "Use `-r` to read and `-R` to write.|Use `-R` to read and `-r` to write.",
        '["New York", "Lima"]|["New", "York Lima"]',
        "We got your mail. I can't help you with that.|We got your mail. I can help you with that.",
        "In English that means:\nGood luck!|In English that means:\nThank you very much!",
        "Run this in a shell.\n`sort -m`|Run this in a shell.\n`sort -d`",
        "The fee is waived when you buy a ticket.|The fee is reduced when you purchase a ticket.",
        "Use the format %Y-%m-%d for dates.|Use the format %y-%M-%d for dates.",
        "There are n! ways to do it.|There are n ways to do it.",
        "if done:\n  save()\n  stop()|if done:\n  save()\nstop()",
        "The cheapest way is to take the bus.|The fastest way is to take the bus.",
    ],
)
def test_another_fact_does_not_agree(pair):
    assert not same_statements(*pair.split("|"))
    assert not same_meaning(*pair.split("|"))


@pytest.mark.parametrize(
    "pair",
    [
        "Paris|**Paris**",
        "The capital of France is Paris.|Paris is the capital of France.",
        "The parcel arrives in 3 days.|The parcel arrives in three days.",
        "Open the app and tap Cards.|Open the app. Tap Cards.",
        "The shop is closed today.|Unfortunately, the shop is closed today.",
        "Die Karte kommt mit der Post.|Hallo! Die Karte kommt mit der Post.",
    ],
)
def test_a_harmless_change_agrees(pair):
    assert same_meaning(*pair.split("|"))


@pytest.mark.parametrize(
    ("name", "reworded_min"), [("short", 1), ("held_out", 0.8), ("chinese", 0)]
)
def test_courtesies_and_rewordings_agree_and_look_alikes_do_not(name, reworded_min):
    answers, rng = data.answers(name), random.Random(1)
    framed, reworded, missed = [], [], []
    for topic in answers["topics"].values():
        first, second, *_ = topic["wordings"]
        if answers["openings"]:
            parts = (answers["openings"], [first], answers["closings"])
            framed.append(same_meaning(first, " ".join(map(rng.choice, parts))))
        reworded.append(same_meaning(first, second))
        for wrong in topic["wrong"]:
            copied = max(topic["wordings"], key=lambda text: likeness(text, wrong))
            missed += [wrong] * same_meaning(copied, wrong)
    assert all(framed)
    # The model takes the residents of a country for its citizens.
    assert [wrong for wrong in missed if "citizens" not in wrong] == []
    assert sum(reworded) >= reworded_min * len(reworded)


@pytest.mark.parametrize(("same", "missed_max"), [(same_statements, 0), (same_meaning, 0.01)])
def test_mutants_of_public_texts_disagree(same, missed_max):
    """The texts are paragraphs of Python's reference manual."""
    rng = random.Random(1)
    parts = {part for text in pydoc_data.topics.topics.values() for part in text.split("\n\n")}
    texts = sorted(" ".join(part.split()) for part in parts if 200 < len(part) < 1200)
    pairs = [(text, mutant) for text in rng.sample(texts, 60) for _, mutant in mutants(text, rng)]
    assert len(pairs) > 250
    missed = [pair for pair in pairs if same(*pair)]
    assert len(missed) <= missed_max * len(pairs), missed


@pytest.mark.parametrize("words", [20, 65, 200])
def test_most_rewordings_agree_and_most_with_a_wrong_fact_do_not(words):
    answers, reworded, wrong = zip(*data.rewordings(words), strict=True)
    assert sum(map(same_meaning, answers, reworded)) >= 0.7 * len(answers)
    assert sum(map(same_meaning, answers, wrong)) <= 0.4 * len(answers)


def test_by_default_no_answer_with_a_wrong_fact_agrees():
    pairs = [
        (right, wrong)
        for words in (20, 65, 200)
        for *rights, wrong in data.rewordings(words)
        for right in rights
    ]
    for name in ("short", "held_out", "chinese"):
        for topic in data.answers(name)["topics"].values():
            pairs += itertools.product(topic["wordings"], topic["wrong"])
    assert len(pairs) > 300
    assert [pair for pair in pairs if same_statements(*pair)] == []


@pytest.mark.parametrize(
    "texts",
    [
        "How do I turn on dark mode?|How can I turn on dark mode?|Help me switch dark mode off.",
        "¿Cómo puedo cerrar mi cuenta?|Quiero cerrar mi cuenta.|Como posso fechar a minha conta?",
        "Quiero abrir mi cuenta.|¿Cómo puedo abrir mi cuenta?|Quiero cerrar mi cuenta.",
        "Как изменить мой пароль?|Я хочу поменять свой пароль|Як змінити мій пароль?",
        "怎么修改我的密码|我想修改密码|パスワードを変更するには",
    ],
)
def test_an_opposite_or_another_language_does_not_hit(client, texts):
    assert all(model.get(wait=None) for model in (ENGLISH, MULTILINGUAL, IDENTIFIER))
    stored, alike, other = texts.split("|")
    cache = make(client, embedding=None, decision=FixedThreshold(0.5))
    assert cache.store(stored, "answer")
    assert (cache.check(alike).reason, cache.check(other).reason) == ("similar", "guard")


@pytest.mark.parametrize(("same_answer", "reason"), [(None, "similar"), (same_meaning, "guard")])
def test_only_same_meaning_bars_an_opposite_that_no_table_has(client, same_answer, reason):
    assert all(model.get(wait=None) for model in (ENGLISH, ENTAILMENT))
    cache = make(client, embedding=None, decision=FixedThreshold(0.5), same_answer=same_answer)
    assert cache.store("How do I thaw the meat?", "answer")
    assert cache.check("How do I defrost the meat?").reason == "similar"
    assert cache.check("How do I freeze the meat?").reason == reason


def test_the_graphs_give_the_results_of_transformers(monkeypatch):
    """The figures are those of transformers 5.19.0. DeBERTa's far distances begin at 128 tokens."""
    quantized = ENTAILMENT.get(wait=None)
    monkeypatch.delitem(QUANTIZED, "deberta-v2")
    exact = Entailment()
    for filler, wanted in ((0, [0.00342, 0.00064]), (25, [0.00554, 0.00139])):
        premise = "The card is blue. " + "It rained on the town all day. " * filler
        got = exact.infer(premise, "The card may be new.")
        assert list(got) == pytest.approx(wanted, abs=2e-5)
    pairs = [(STORED, REWORDED.replace("green", color)) for color in ("green", "red")]
    for pair in pairs:
        assert 0 < abs(quantized.infer(*pair).entailment - exact.infer(*pair).entailment) < 0.02
    padded, _ = MULTILINGUAL.get(wait=None).embed_batch(["怎么修改密码", STORED])
    assert list(padded[:4]) == pytest.approx([-0.04585, 0.04416, -0.04077, -0.05501], abs=2e-5)
    with pytest.raises(ValueError, match=r"'mpnet'.*model\.onnx"):
        graph_of({"model_type": "mpnet"}, {})


DEFAULTS = """
import sys, terrace
from terrace.semantic import embedding, entailment, same_meaning
calls = []
entailment.ENTAILMENT.get = lambda wait=0: calls.append(wait)
assert embedding.ENGLISH.get(wait=None)
endpoint, name, *answers = sys.argv[1:]
options = {"same_answer": same_meaning} if name == "same_meaning" else {}
with terrace.SemanticCache(endpoint, name=name, deadline=10, **options) as cache:
    for verb, answer in zip(("thaw", "freeze"), answers):
        assert not cache.check(f"How do I {verb} the meat?")
        assert cache.store(f"How do I {verb} the meat?", answer)
    print(cache.statistics()["compared"], bool(calls))
"""


@pytest.mark.parametrize(("name", "wanted"), [("default", False), ("same_meaning", True)])
def test_only_same_meaning_asks_for_the_inference_model(node, name, wanted):
    """These questions and these answers each need that model for a verdict."""
    command = [sys.executable, "-c", DEFAULTS, node.endpoint, name, STORED, REWORDED]
    output = subprocess.check_output(command, cwd=ROOT / "python", text=True, timeout=120)
    assert output == f"1 {wanted}\n"


def play(cache, answers, count, seed=0):
    """Whether each question hit. The model takes turns with `answers`."""
    found, turns = [], itertools.cycle(answers)
    for question in itertools.islice(questions("card", seed), count):
        found.append(cache.check(question).hit)
        assert found[-1] or cache.store(question, next(turns))
    return found


@pytest.mark.parametrize(
    ("other", "same_answer", "agrees"),
    [
        (f"Sure! You can {STEPS}. I hope that helps!", None, True),
        (STORED.replace("green", "red"), None, False),
        (REWORDED, None, False),
        (REWORDED, same_meaning, True),
    ],
)
def test_similar_questions_hit_often_only_if_answers_agree(client, other, same_answer, agrees):
    cache = make(client, error_rate=0.05, same_answer=same_answer)
    hits = sum(play(cache, [STORED, other], 150))
    counts = cache.statistics()
    assert (counts["agreed"] == counts["compared"]) == agrees
    assert hits > 75 if agrees else hits <= 0.05 * 150  # within the rate, even if all are wrong


def test_store_has_learned_when_it_returns_and_released_programs_find_their_names(client):
    cache = make(client, same_answer=same_meaning)
    assert cache.store("card lost", STORED)
    assert cache.store("card gone", REWORDED)
    assert {"agreed": 1, "behind": 0, "not_compared": 0}.items() <= cache.statistics().items()
    assert cache.flush(timeout=0)


def test_audits_end_the_trust_that_same_meaning_has_built(client):
    """The releases 0.3 and 0.4 wrote such notes by default."""
    former = make(client, name="trust", error_rate=0.05, same_answer=same_meaning)
    assert sum(play(former, [STORED, REWORDED], 150)) > 75
    cache = make(client, name="trust", error_rate=0.05)
    found = play(cache, [REWORDED.replace("green", "red"), STORED.replace("new", "old")], 200, 1)
    assert any(found[:10])
    assert not any(found[-100:])


def test_a_group_that_a_release_has_changed_stays(client):
    """The releases 0.3 and 0.4 wrote this note. The index keeps an entry's last 32 notes."""
    cache = make(client, decision=VCache(0.2))
    assert cache.store("card lost", STORED)
    query, plan = cache.check("card lost")._made
    note = b"\xffgr" + plan.entry.key[:8] + (77).to_bytes(8, "little")
    entry_id = int.from_bytes(query.digest[:8], "little")
    cache._connection.get().index.update(query.scope, entry_id, entry_note=note)
    for question in itertools.islice(questions("card"), 50):
        assert cache.store(question, STORED)
    assert cache.statistics()["agreed"] == 50
    found = cache.check("card lost")
    assert (found.answer, found._made[1].entry.group) == (STORED, 77)


@pytest.mark.parametrize(
    ("text", "english"),
    [
        ("Where is the café in São Paulo?", True),
        ("What does 你好 mean in my letter?", True),
        ("PIN reset", True),
        ("Wie kann ich mein Passwort aendern?", False),
        ("¿Puedo pagar con tarjeta?", False),
        ("怎么重置 iPhone 的密码", False),
        ("Где моя карта?", False),
    ],
)
def test_the_language_of_a_text(text, english):
    assert is_english(text) == english


def test_chinese_and_german_questions_hit_with_the_default_options(client):
    assert MULTILINGUAL.get(wait=None)
    topics = data.answers("chinese")["topics"]
    stream = [(q, name) for name, topic in topics.items() for q in topic["questions"]]
    cache = SemanticCache(client, name="chinese", error_rate=0.1, deadline=10, seed=1)
    score = data.score(data.play(cache, random.Random(1).sample(stream, len(stream))))
    assert score.hits > 0.25
    assert score.wrong <= 0.1
    cache = SemanticCache(client, name="german", decision=FixedThreshold(0.8), deadline=10)
    assert cache.store("Wie kann ich mein Passwort ändern?", "So.")
    assert cache.check("Wie setze ich ein neues Passwort?").reason == "similar"


def test_what_was_stored_under_the_english_embedding_stays(client, caplog):
    """The release d893976 had no other. It cannot read the first question."""
    assert MULTILINGUAL.get(wait=None)
    released = SemanticCache(client, name="former", embedding=ENGLISH.get(None), deadline=10)
    asked = ["怎么修改密码", "Wo ist meine Karte?", "Where is my card?"]
    assert released.check(asked[0]).reason == "unread"
    assert "cannot read" in caplog.text
    assert all(released.store(question, "old") for question in asked)
    cache = SemanticCache(client, name="former", deadline=10)
    for question in asked:
        assert (found := cache.check(question)).answer == "old"
        assert cache.feedback(found, False)
        assert cache.check(question).reason == "rejected"
        assert cache.store(question, "new")
        assert cache.check(question).answer == "new"


SILENT_HUB = """
import sys, terrace, terrace.semantic.query
terrace.semantic.query._START_SECONDS = 0.1
cache = terrace.SemanticCache(sys.argv[1])
print(cache.check("Hello?").reason, cache.store("Hello?", "Hi"), cache.check("你好").reason)
"""


def test_no_request_waits_for_a_silent_hub(node, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as hub:
        silent = {
            "HF_ENDPOINT": f"http://127.0.0.1:{hub.getsockname()[1]}",
            "no_proxy": "127.0.0.1",
        }
        ran = subprocess.run(
            [sys.executable, "-c", SILENT_HUB, node.endpoint],
            env=os.environ | silent | {"HF_HUB_CACHE": str(tmp_path), "HF_HUB_ETAG_TIMEOUT": "600"},
            cwd=ROOT / "python", capture_output=True, text=True, timeout=60, check=True,
        )  # fmt: skip
    assert ran.stdout == "loading False loading\n"
    assert "the embedding model is not loaded" in ran.stderr
