"""LangChain's models with the semantic cache on a real node. Run it with tools/check-engines."""

import asyncio
import contextvars

import adapter_rig as rig
import openai
import pydantic
import pytest
from adapter_rig import OTHER, PARAPHRASE, QUESTION, TOOL
from langchain_core.globals import set_llm_cache
from langchain_core.language_models import FakeListChatModel
from langchain_core.messages import AIMessage, AIMessageChunk, HumanMessage, ToolMessage
from langchain_openai import ChatOpenAI, OpenAI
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


def test_a_model_that_gives_no_finish_reason():
    chat = FakeListChatModel(responses=["Paris", "Lyon"])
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


def test_structured_output_comes_back_as_an_object(model):
    class City(pydantic.BaseModel):
        name: str

    model.answer = lambda _: '{"name": "Paris"}'
    chat = client(model).with_structured_output(City)
    assert chat.invoke(QUESTION) == chat.invoke(PARAPHRASE) == City(name="Paris")
    assert len(model.requests) == 1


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
