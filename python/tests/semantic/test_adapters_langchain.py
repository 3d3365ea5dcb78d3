"""LangChain's models with the semantic cache on a real node. Run it with tools/check-engines."""

import asyncio
import contextvars
import datetime
import enum
import json
import os
import signal
import threading

import adapter_rig as rig
import openai
import pydantic
import pytest
from adapter_rig import OTHER, PARAPHRASE, QUESTION, TOOL
from langchain_core.caches import InMemoryCache
from langchain_core.globals import set_llm_cache
from langchain_core.language_models import FakeListChatModel, GenericFakeChatModel
from langchain_core.messages import AIMessage, AIMessageChunk, HumanMessage, ToolMessage
from langchain_openai import ChatOpenAI, OpenAI
from terrace.semantic.adapter import Adapter, to_json
from terrace.semantic.langchain import TerraceCache


@pytest.fixture
def model():
    with rig.ScriptedModel() as model:
        yield model


@pytest.fixture(autouse=True)
def cache(node):
    with rig.new_cache(node.endpoint) as cache:
        set_llm_cache(TerraceCache(cache, wait=10))
        yield cache


def client(model, kind=ChatOpenAI, name="one", **options):
    return kind(model=name, base_url=model.url, api_key="none", max_retries=0, **options)


def hits(chat, prompt):
    return "terrace" in chat.invoke(prompt).response_metadata


@pytest.mark.parametrize("streaming", [False, True])
def test_a_paraphrase_hits(model, cache, streaming):
    chat = client(model, streaming=streaming)
    answers = [chat.invoke(question) for question in (QUESTION, PARAPHRASE, PARAPHRASE)]
    assert len(model.requests) == len({each.content for each in answers}) == 1
    assert 0.85 < answers[1].response_metadata["terrace"]["similarity"] < 1
    assert len({each.id for each in answers}) == 3
    assert cache.statistics()["seconds_saved"] > 0
    assert not hits(chat, OTHER)


def test_an_llm_hits_within_a_batch(model):
    llm = client(model, OpenAI)
    answer = llm.invoke(QUESTION)
    assert [each == answer for each in llm.batch([OTHER, PARAPHRASE])] == [False, True]
    assert [each["prompt"] for each in model.requests] == [[QUESTION], [OTHER]]
    model.finish = "length"
    assert llm.invoke("Name a river.") != llm.invoke("Name a river.")


def named(cache, name="fake"):
    return TerraceCache(cache, scope={"model": name})


def test_a_model_that_gives_no_finish_reason(cache):
    chat = FakeListChatModel(responses=["Paris", "Lyon"], cache=named(cache))
    assert [chat.invoke(each).content for each in (QUESTION, PARAPHRASE)] == ["Paris", "Paris"]


async def test_coroutines_keep_their_scopes_apart(model, cache):
    customer, chat = contextvars.ContextVar("customer"), client(model)
    set_llm_cache(TerraceCache(cache, scope=customer.get, wait=10))

    async def ask(name, question):
        customer.set(name)
        return (await chat.ainvoke(question)).content

    answers = [await asyncio.create_task(ask(name, QUESTION)) for name in "abc"]
    assert await asyncio.gather(*(ask(name, PARAPHRASE) for name in "abc")) == answers
    assert len(model.requests) == len(set(answers)) == 3
    assert (await chat.ainvoke(QUESTION)).content not in answers  # no scope is set: no cache


def test_all_that_changes_the_answer_must_match(model):
    chat = client(model)
    chats = [chat, client(model, name="two"), client(model, max_tokens=50), client(model, n=2)]
    chats += [client(model, temperature=0), chat.bind(stop=["."]), chat.bind_tools([TOOL])]
    answers = [each.invoke(QUESTION).content for each in chats]
    assert [each.invoke(PARAPHRASE).content for each in chats] == answers
    assert len(model.requests) == len(chats)


def test_the_system_prompt_and_the_dialogue_count(model):
    def dialogue(topic):
        return [("human", f"Tell me about {topic}."), AIMessageChunk("Gladly."), "Is it big?"]

    chat = client(model)
    assert not hits(chat, [("system", "Answer in French."), QUESTION])
    assert not hits(chat, [("system", "Answer in French!"), QUESTION])
    assert hits(chat, [("system", "Answer in French."), PARAPHRASE])
    assert not hits(chat, dialogue("the planet Jupiter"))
    assert not hits(chat, dialogue("the Linux kernel"))
    assert hits(chat, dialogue("the planet Jupiter"))


class Person(pydantic.BaseModel):
    full_name: str = pydantic.Field(alias="name")
    phone: str | None
    city: str | None = "unlisted"
    cents: int

    @pydantic.field_validator("cents")
    @classmethod
    def from_euros(cls, euros):
        return euros * 100


PERSON = '{"name": "Ann", "phone": null, "city": null, "cents": 2}'


@pytest.mark.parametrize("streaming", [False, True])
async def test_structured_output_comes_back_as_the_same_object(model, streaming):
    model.answer = lambda _: PERSON
    chat = client(model, streaming=streaming).with_structured_output(Person, include_raw=True)
    for answer in (chat.invoke(QUESTION), chat.invoke(PARAPHRASE), await chat.ainvoke(PARAPHRASE)):
        parsed = answer["raw"].additional_kwargs["parsed"]
        assert answer["parsed"] == parsed == Person.model_validate_json(PERSON)
    assert len(model.requests) == 1


def test_classes_of_one_name_do_not_share_answers(model):
    model.answer = lambda _: json.dumps({"size": len(model.requests)})
    for count, unit in enumerate(("people", "square miles"), 1):
        city = pydantic.create_model("City", size=(int, pydantic.Field(description=unit)))
        chat = client(model).with_structured_output(city)
        assert chat.invoke(QUESTION) == chat.invoke(QUESTION) == city(size=count)


def test_an_entry_of_the_release_d893976_is_read_and_mended(model, cache):
    chat = client(model)
    message = {"content": PERSON, "response_metadata": {}, "usage_metadata": None}
    message["additional_kwargs"] = {"parsed": {"full_name": "Ann", "cents": 200}}
    cache.store(
        QUESTION, PERSON, model=chat._get_llm_string(response_format=Person),
        scope=["langchain", "null"], data=json.dumps([{"message": message, "info": {}}]).encode(),
    )  # fmt: skip
    answer = chat.invoke(PARAPHRASE, response_format=Person)
    assert answer.additional_kwargs["parsed"] == Person.model_validate_json(PERSON)
    assert not model.requests


def test_a_hit_has_all_that_langchains_own_cache_keeps(model):
    def hit(cache):
        chat = client(model, cache=cache, include_response_headers=True)
        answer = [chat.invoke(QUESTION) for _ in range(2)][1]
        assert answer.response_metadata["headers"].pop("date")
        assert answer.response_metadata.pop("id" if cache else "terrace")
        return answer.model_dump(exclude={"id"})

    model.answer, model.extra = lambda _: "Paris", rig.DETAILS
    ours = hit(None)
    assert ours == hit(InMemoryCache())
    assert ours["response_metadata"]["logprobs"]["content"][0]["bytes"] is None
    assert len(model.requests) == 2


def test_values_that_json_lacks_come_back_or_are_not_stored(cache, caplog):
    class Usage(pydantic.BaseModel):
        tokens: int | None = pydantic.Field(5, alias="count")

    harm = enum.Enum("Harm", "LOW")
    values = {"a": (1, b"\xff"), "b": {1: harm.LOW}, "c": Usage(count=None), "terrace:type": "set"}
    stored = AIMessage("Paris", name="atlas", additional_kwargs=values)
    odd = [AIMessage(text, additional_kwargs={"a": object()}) for text in ("Click", "Press")]
    chat = GenericFakeChatModel(messages=iter([stored, *odd]), cache=named(cache))
    hit = [chat.invoke(QUESTION) for _ in range(2)][1]
    assert (hit.name, hit.additional_kwargs) == ("atlas", values)
    assert [chat.invoke(OTHER).content for _ in range(2)] == ["Click", "Press"]
    assert "could not return unchanged" in caplog.text


def test_keys_tell_apart_what_a_dump_hides():
    class Customer(pydantic.BaseModel):
        token: pydantic.SecretStr = "a"
        number: int = pydantic.Field(1, exclude=True)
        since: datetime.date = datetime.date(2020, 1, 2)

    customers = [Customer(token="b"), Customer(token="c"), Customer(token="c", number=2)]
    assert len(set(map(to_json, customers))) == 3
    assert '"since": "2020-01-02"' in to_json(customers[0])


def test_a_model_without_a_name_is_not_cached(cache, caplog):
    def chat(answer, **options):
        return GenericFakeChatModel(messages=iter([answer] * 2), **options)

    assert [chat(each).invoke(QUESTION).content for each in "ab"] == ["a", "b"]
    assert cache.statistics()["checks"] == cache.statistics()["stores"] == 0
    assert "GenericFakeChatModel does not tell" in caplog.text
    assert 'scope={"model": NAME}' in caplog.text
    chats = [chat(each, cache=named(cache, each)) for each in "ab"]
    assert [hits(each, QUESTION) for each in chats * 2] == [False, False, True, True]


@pytest.mark.parametrize("kind", [ChatOpenAI, OpenAI])
@pytest.mark.parametrize("given", ["base_url", "OPENAI_BASE_URL", "OPENAI_API_BASE"])
async def test_servers_do_not_share_answers(model, monkeypatch, kind, given):
    def served_at(url):
        if given == "base_url":
            return kind(model="one", api_key="none", base_url=url)
        monkeypatch.setenv(given, url)
        return kind(model="one", api_key="none")

    models = [served_at(model.url + path) for path in ("/staging", "/production")]
    for each in models:
        each.invoke(QUESTION)
        await each.ainvoke(PARAPHRASE)
    assert len(model.requests) == 2


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_the_threads_work_in_a_forked_worker(cache):
    async def use():
        stored = threading.Event()
        await adapter.store_in_thread(stored.set)
        return stored.is_set() and await adapter.lookup_in_thread(lambda: True)

    adapter = Adapter(cache, wait=5)
    assert asyncio.run(use())
    with adapter._misses._lock:  # as if another thread held it
        if not (worker := os.fork()):
            try:
                signal.alarm(30)
                os._exit(0 if asyncio.run(use()) and not adapter._misses._lock.locked() else 1)
            finally:
                os._exit(2)
    assert os.waitpid(worker, 0)[1] == 0


def test_the_log_says_when_slow_stores_make_the_adapter_drop_answers(cache, caplog):
    adapter, gate, stored = Adapter(cache, wait=0.001), threading.Event(), []

    async def store_many():
        for i in range(260):
            await adapter.store_in_thread(lambda i: gate.wait(60) and stored.append(i), i)
        gate.set()
        await asyncio.to_thread(adapter._stores.shutdown)

    asyncio.run(store_many())
    assert sorted(stored) == list(range(256))
    assert caplog.text.count("256 answers wait to be stored") == 1


@pytest.mark.parametrize("finish", ["length", "content_filter", "tool_calls", None, "error"])
@pytest.mark.parametrize("streaming", [False, True])
def test_only_finished_text_is_stored(model, finish, streaming):
    chat, model.finish = client(model, streaming=streaming), finish
    if finish == "error":
        with pytest.raises(openai.BadRequestError):
            chat.invoke(QUESTION)
    else:
        chat.invoke(QUESTION)
    model.finish = "stop"
    assert [hits(chat, QUESTION) for _ in range(2)] == [False, True]


def test_unusable_requests_reach_the_model(model):
    chat = client(model)
    chat.invoke(QUESTION)
    text = {"type": "text", "text": QUESTION}
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}}
    called = AIMessage("", tool_calls=[{"name": "atlas", "args": {}, "id": "1"}])
    tools = [OTHER, called, ToolMessage("Paris", tool_call_id="1"), QUESTION]
    for prompt in ("", "word " * 500_000, [HumanMessage([text, image])], tools):
        assert [hits(chat, prompt) for _ in range(2)] == [False, False]
    assert hits(chat, [HumanMessage([text])])


def test_the_default_decision_learns(model, node):
    with rig.new_cache(node.endpoint, decision=rig.LEARNED) as cache:
        chat = client(model, cache=TerraceCache(cache))
        rig.check_that_it_learns(lambda question: chat.invoke(question).content, cache, model)


def test_clear_and_a_dead_node_are_misses(model, own_node):
    with rig.new_cache(own_node.endpoint, deadline=1) as cache:
        chat = client(model, cache=TerraceCache(cache))
        assert [hits(chat, QUESTION) for _ in range(2)] == [False, True]
        chat.cache.clear()
        assert [hits(chat, QUESTION) for _ in range(2)] == [False, True]
        own_node.kill()
        assert not hits(chat, QUESTION)


def test_the_example_of_the_manual(node, model, capsys):
    program = rig.examples("python")[1].replace("127.0.0.1:7410", node.endpoint)
    program = program.replace("0.02)", "0.02, deadline=10)")
    exec(program.replace("http://127.0.0.1:8000/v1", model.url), {})
    assert capsys.readouterr().out.split() == ["False", "True"]
