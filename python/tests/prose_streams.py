"""Banking77's questions with answers in prose, through LangChain or LiteLLM. The answers are
model-written, and a scripted server gives them."""

import random
import uuid

import adapter_rig as rig
import semantic_data as data
from terrace.semantic import SemanticCache

KINDS = {
    "fixed": "one wording for each intent",
    "courtesies": "that wording between varying courtesies",
    "reworded": "three wordings, and courtesies",
    "look-alike": "one sentence for all intents, with one other word",
    "changed facts": "reworded, and every tenth question has an answer with one other fact",
}
_TABS = "cards payments travel savings security profile rewards statements offers support".split()  # noqa: SIM905


def stream_of(kind, seed, each):
    """(question, the facts of its answer, an answer), with `each` questions for each intent."""
    answers, rng = data.answers("held_out"), random.Random(seed)
    topics = answers["topics"]
    asked = data.sample(data.banking77(), list(topics), each, rng)
    stream = []
    for i, (question, intent) in enumerate(asked):
        facts, wordings = intent, topics[intent]["wordings"]
        if kind == "look-alike":
            tab = _TABS[list(topics).index(intent)]
            wordings = [f"Open the {tab} tab in the app, and follow the steps on the screen."]
        elif kind == "changed facts" and i % 10 == 9:
            facts = rng.choice(topics[intent]["wrong"])
            wordings = [facts]
        parts = [rng.choice(wordings) if kind in ("reworded", "changed facts") else wordings[0]]
        if kind != "fixed":
            parts = [rng.choice(answers["openings"]), *parts, rng.choice(answers["closings"])]
        stream.append((question, facts, " ".join(parts)))
    return stream


def through_langchain(cache, model):
    from langchain_openai import ChatOpenAI
    from terrace.semantic.langchain import TerraceCache

    user = [None]
    adapter = TerraceCache(cache, scope=lambda: user[0])
    chat = ChatOpenAI(model="one", base_url=model.url, api_key="none", cache=adapter)

    def ask(question, asker):
        user[0] = asker
        return chat.invoke(question).content

    return ask


def through_litellm(cache, model):
    import litellm
    from terrace.semantic.litellm import TerraceCache

    litellm.cache = TerraceCache(cache)

    def ask(question, asker):
        response = litellm.completion(
            "hosted_vllm/one", [rig.user(question)], api_base=model.url, user=asker
        )
        return response.choices[0].message.content

    return ask


def play(through, endpoint, stream, users=1, **options):
    """The outcomes, and the cache's statistics."""
    options = {"name": uuid.uuid4().hex, "deadline": 10, "seed": 1} | options
    with SemanticCache(endpoint, **options) as cache, rig.ScriptedModel() as model:
        ask, outcomes = through(cache, model), []
        model.answer = {question: answer for question, _, answer in stream}.get
        facts_of = {answer: facts for _, facts, answer in stream}
        for i, (question, facts, _) in enumerate(stream):
            before = len(model.requests)
            right = facts_of[ask(question, f"user {i % users}")] == facts
            hit = len(model.requests) == before
            outcomes.append(data.MISS if not hit else data.RIGHT if right else data.WRONG)
        return outcomes, cache.statistics()
