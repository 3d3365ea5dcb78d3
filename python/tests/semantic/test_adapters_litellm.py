"""LiteLLM's SDK with the semantic cache on a real node. Run it with tools/check-engines."""

import asyncio
import json
import threading
import time

import adapter_rig as rig  # before LiteLLM, which reads its environment on import
import litellm
import openai
import pydantic
import pytest
from adapter_rig import CALL, OTHER, PARAPHRASE, QUESTION, TOOL, user
from terrace.semantic.litellm import TerraceCache
from terrace.semantic.litellm_config import OPTIONS, cache_from


class Caller:
    def __init__(self, model, asynchronous=False, stream=False):
        self.model, self.asynchronous = model, asynchronous
        self.usual = {"model": "hosted_vllm/one", "api_base": model.url, "stream": stream}

    def request(self, prompt, **options):
        messages = [user(prompt)] if isinstance(prompt, str) else prompt
        return self.usual | {"messages": messages, "max_retries": 0} | options

    def ask(self, prompt, **options):
        """The answer's text, after the cache has got it."""
        request = self.request(prompt, **options)
        if self.asynchronous:
            return asyncio.run(self._ask(request))
        response = litellm.completion(**request)
        return text_of(list(response) if request["stream"] else response)

    async def _ask(self, request):
        response = await litellm.acompletion(**request)
        text = text_of([each async for each in response] if request["stream"] else response)
        while stores := [task for task in asyncio.all_tasks() if "cache" in repr(task.get_coro())]:
            await asyncio.wait(stores)
        return text

    def hits(self, prompt, **options):
        before = len(self.model.requests)
        self.ask(prompt, **options)
        return len(self.model.requests) == before


def text_of(response):
    if isinstance(response, list):
        return "".join(each.delta.content or "" for chunk in response for each in chunk.choices)
    return response.choices[0].message.content


@pytest.fixture
def model():
    with rig.ScriptedModel() as model:
        yield model


@pytest.fixture(autouse=True)
def cache(node):
    with rig.new_cache(node.endpoint) as cache:
        litellm.cache = TerraceCache(cache, wait=10)
        yield cache


@pytest.fixture
def caller(model):
    return Caller(model)


@pytest.fixture(params=["sync", "sync stream", "async", "async stream"])
def any_caller(request, model):
    return Caller(model, "async" in request.param, "stream" in request.param)


def test_a_paraphrase_hits(any_caller, model, cache):
    answer = any_caller.ask(QUESTION)
    assert any_caller.ask(PARAPHRASE) == answer
    assert any_caller.ask(PARAPHRASE, stream=not any_caller.usual["stream"]) == answer
    assert len(model.requests) == cache.statistics()["stores"] == 1
    assert cache.statistics()["seconds_saved"] > 0
    assert any_caller.ask(OTHER) != answer


def test_a_hit_has_an_id_of_its_own(caller):
    responses = [litellm.completion(**caller.request(QUESTION, n=2)) for _ in range(3)]
    assert len(caller.model.requests) == 1
    assert [len(each.choices) for each in responses] == [2, 2, 2]
    assert len({each.id for each in responses}) == 3


@pytest.mark.parametrize("stream", [False, True])
def test_a_hit_has_all_that_litellms_own_cache_keeps(caller, model, stream):
    def hit():
        caller.ask(QUESTION, stream=stream)
        response = litellm.completion(**caller.request(QUESTION, stream=stream))
        if stream:  # LiteLLM gives each chunk the present time
            return [each.model_dump(exclude={"id", "created"}) for each in response]
        return [response.model_dump(exclude={"id"})]

    model.answer, model.extra = lambda _: "Paris", rig.DETAILS
    ours, litellm.cache = hit(), litellm.Cache()
    assert ours == hit()
    assert stream or ours[0]["citations"] == rig.DETAILS["response"]["citations"]
    assert len(model.requests) == 2


def test_only_the_same_prompt_gets_its_tokens(caller, model):
    model.extra["response"] = {"prompt_token_ids": [1, 2]}
    answers = [litellm.completion(**caller.request(q)) for q in (QUESTION, QUESTION, PARAPHRASE)]
    assert [getattr(each, "prompt_token_ids", None) for each in answers] == [[1, 2], [1, 2], None]
    assert len(model.requests) == 1


def test_an_entry_of_the_release_d893976_is_read(caller, model, cache):
    scope = {"parameters": {}, "server": model.url, "guardrails": [None, None]}
    scope |= {"owner": ["user", *[None] * 12], "namespace": None, "key": None}
    choice = {"finish_reason": "stop", "index": 0, "message": {"content": "Paris"}}
    data = json.dumps({"time": time.time(), "response": {"choices": [choice]}}).encode()
    cache.store(QUESTION, "Paris", model="hosted_vllm/one", scope=json.dumps(scope), data=data)
    assert caller.ask(PARAPHRASE) == "Paris"


@pytest.mark.parametrize(
    ("provider", "given"),
    [
        *(("hosted_vllm", "HOSTED_VLLM_API_BASE"), ("lm_studio", "LM_STUDIO_API_BASE")),
        *(("openai", each) for each in ("OPENAI_BASE_URL", "OPENAI_API_BASE", "base_url")),
        *(("openai", each) for each in ("client", "litellm.api_base", "alias")),
    ],
)
def test_servers_do_not_share_answers(caller, model, monkeypatch, provider, given):
    def ask(name, question):
        url, options = f"{model.url}/{name}", {"api_base": None, "model": f"{provider}/one"}
        if given == "alias":
            monkeypatch.setattr(litellm, "model_alias_map", {"chat": f"openai/{name}"})
            options = {"model": "chat", "custom_llm_provider": provider}
        elif given == "litellm.api_base":
            monkeypatch.setattr(litellm, "api_base", url)
        elif given.isupper():
            monkeypatch.setenv(given, url)
        else:
            options[given] = openai.OpenAI(base_url=url, api_key="-") if given == "client" else url
        return caller.ask(question, api_key="none", **options)

    answers = [ask(name, QUESTION) for name in ("staging", "production")]
    monkeypatch.setenv("COHERE_API_BASE", model.url)  # of another provider
    assert [ask(name, PARAPHRASE) for name in ("staging", "production")] == answers
    assert len(model.requests) == 2


def test_a_client_that_names_no_server_is_not_cached(caller, cache, caplog):
    request = caller.request(QUESTION, client=object())
    assert litellm.cache.get_cache(**request) is None
    assert cache.statistics()["checks"] == 0
    assert "give api_base instead of client" in caplog.text


def test_all_that_changes_the_answer_must_match(caller):
    class City(pydantic.BaseModel):
        name: str

    other_city = pydantic.create_model("City", people=(int, ...))
    variants = [
        {}, {"model": "hosted_vllm/two"}, {"max_tokens": 50}, {"max_tokens": 51}, {"n": 2},
        {"stop": ["."]}, {"temperature": 0}, {"seed": 1}, {"tools": [TOOL]}, {"top_k": 3},
        {"tools": [TOOL], "tool_choice": "none"}, {"response_format": {"type": "json_object"}},
        {"response_format": City}, {"response_format": other_city}, {"user": "ann"},
        {"extra_body": {"min_tokens": 3}}, {"cache": {"namespace": "a"}}, {"cache_key": "a"},
        {"api_base": caller.model.url + "/other"},
    ]  # fmt: skip
    answers = [caller.ask(QUESTION, **each) for each in variants]
    assert len(caller.model.requests) == len(variants)
    assert [caller.ask(PARAPHRASE, **each) for each in variants] == answers
    assert caller.hits(PARAPHRASE, timeout=30, metadata={"trace": "1"})


def test_the_system_prompt_and_the_dialogue_count(caller):
    def system(text, question):
        return [{"role": "system", "content": text}, user(question)]

    def dialogue(topic):
        reply = {"role": "assistant", "content": "Gladly."}
        return [user("Hello"), reply, user(f"Tell me about {topic}."), reply, user("Is it big?")]

    assert not caller.hits(system("Answer in French.", QUESTION))
    assert not caller.hits(system("Answer in French!", QUESTION))
    assert caller.hits(system("Answer in French.", PARAPHRASE))
    assert not caller.hits(dialogue("the planet Jupiter"))
    assert not caller.hits(dialogue("the Linux kernel"))
    assert caller.hits(dialogue("the planet Jupiter"))


@pytest.mark.parametrize(
    ("share", "sharing"),
    [("user", 1), ("key", 2), ("team", 3), ("all", 6)],
)
def test_who_shares_answers(caller, cache, share, sharing):
    def of(key, team, end_user):
        metadata = {"user_api_key": key, "user_api_key_team_id": team}
        return {"metadata": metadata | {"user_api_key_end_user_id": end_user}}

    litellm.cache = TerraceCache(cache, share=share)
    answer = caller.ask(QUESTION, **of("a", "red", "ann"))
    others = [("a", "red", "ann"), ("a", "red", "bob"), ("b", "red", "ann"), ("c", "blue", "ann")]
    others += [("d", None, "ann"), ("e", None, "ann")]
    answers = [caller.ask(PARAPHRASE, **of(*each)) for each in others]
    assert answers[:sharing] == [answer] * sharing
    assert len(set(answers)) == 1 + len(others) - sharing


@pytest.mark.parametrize("finish", ["length", "content_filter", "tool_calls"])
def test_only_finished_text_is_stored(any_caller, model, finish):
    model.finish = finish
    any_caller.ask(QUESTION)
    model.finish = "stop"
    assert [any_caller.hits(QUESTION) for _ in range(2)] == [False, True]


@pytest.mark.parametrize("asynchronous", [False, True])
def test_a_broken_stream_or_a_failure_is_not_stored(model, asynchronous):
    caller = Caller(model, asynchronous, stream=True)
    model.finish = None
    assert caller.ask(QUESTION)
    model.finish = "error"
    with pytest.raises(litellm.BadRequestError):
        caller.ask(QUESTION)
    model.finish = "stop"
    assert [caller.hits(QUESTION) for _ in range(2)] == [False, True]


def test_unusable_requests_reach_the_model(any_caller):
    any_caller.ask(QUESTION)
    text = {"type": "text", "text": QUESTION}
    image = {"type": "image_url", "image_url": {"url": "data:image/png;base64,AAAA"}}
    called = {"role": "assistant", "content": None, "tool_calls": [CALL]}
    result = {"role": "tool", "tool_call_id": CALL["id"], "content": "Paris"}
    for prompt in ("", [user([text, image])], [user(OTHER), called, result, user(QUESTION)]):
        assert [any_caller.hits(prompt) for _ in range(2)] == [False, False]
    assert any_caller.hits([user([text])])


def test_a_huge_request_reaches_the_model(caller):
    assert [caller.hits("word " * 500_000) for _ in range(2)] == [False, False]


def test_other_calls_are_not_cached(caller, model):
    for _ in range(2):
        litellm.embedding("hosted_vllm/one", [QUESTION], api_base=model.url)
        litellm.text_completion(QUESTION, "openai/one", api_base=model.url, api_key="none")
    assert len(model.requests) == 4


def test_the_controls_of_a_request(any_caller, cache):
    ask, hits = any_caller.ask, any_caller.hits
    ask(QUESTION, cache={"no-store": True})
    ask(QUESTION, caching=False)
    assert cache.statistics()["stores"] == 0
    old = ask(QUESTION)
    assert not hits(QUESTION, caching=False)
    new = ask(QUESTION, cache={"no-cache": True})
    assert ask(QUESTION) == new != old
    assert hits(QUESTION, cache={"s-maxage": 600})
    assert not hits(QUESTION, cache={"s-maxage": 0})
    litellm.cache = TerraceCache(cache, mode="default_off", wait=10)
    assert not hits(QUESTION)
    assert hits(QUESTION, cache={"use-cache": True})


def test_a_ttl_ends_an_answer(caller):
    caller.ask(OTHER, cache={"ttl": 600})
    caller.ask(QUESTION, cache={"ttl": 0.3})
    time.sleep(1.1)
    assert [caller.hits(OTHER), caller.hits(QUESTION)] == [True, False]


def test_the_default_decision_learns(caller, node):
    with rig.new_cache(node.endpoint, decision=rig.LEARNED) as cache:
        litellm.cache = TerraceCache(cache)
        rig.check_that_it_learns(caller.ask, cache, caller.model)


def test_a_dead_node_is_a_miss(caller, own_node):
    with rig.new_cache(own_node.endpoint, deadline=1) as cache:
        litellm.cache = TerraceCache(cache)
        assert [caller.hits(QUESTION) for _ in range(2)] == [False, True]
        own_node.kill()
        assert not caller.hits(QUESTION)


async def test_a_cache_that_hangs_holds_up_no_coroutine(caller, node):
    released, threads = threading.Event(), set()

    def embed(_):
        threads.add(threading.current_thread())
        released.wait(30)
        return [1.0, 0.0]

    with rig.new_cache(node.endpoint, embedding=embed) as cache:
        litellm.cache = TerraceCache(cache, wait=0.2)
        calls = (litellm.acompletion(**caller.request(f"{QUESTION} {i}")) for i in range(40))
        try:
            responses = await asyncio.wait_for(asyncio.gather(*calls), 20)
            assert len({text_of(each) for each in responses}) == 40
            assert threads
            assert threading.current_thread() not in threads
        finally:
            released.set()


def test_the_example_of_the_manual(node, model, capsys):
    program = rig.examples("python")[0].replace("127.0.0.1:7410", node.endpoint)
    program = program.replace("0.02)", "0.02, deadline=10)")
    exec(program.replace("http://127.0.0.1:8000/v1", model.url), {})
    assert capsys.readouterr().out.split() == ["False", "True"]


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"treshold": 0.9}, "no option 'treshold'; choose from endpoints"),
        ({"ttl": "1h"}, "ttl is '1h'; it must be a number of seconds"),
        ({"threshold": 0.9, "error_rate": 0.1}, "give one of the two"),
        ({"error_rate": 2}, "between 0 and 1"),
        ({"share": "org"}, "one of user, key, team, all"),
        ({"answer_similarity": 90}, "above 0 and at most 1"),
        ({"same_answer": "meaning"}, "it must be same_meaning or same_words"),
        ({"same_answer": "same_words", "answer_similarity": 0.9}, "not both"),
        ({"wait": 0}, "positive number of seconds"),
    ],
)
def test_a_wrong_option_of_the_proxy_is_refused(node, settings, message):
    with pytest.raises(ValueError, match=f"callback_settings.terrace: .*{message}"):
        cache_from({"endpoints": node.endpoint} | settings)


@pytest.mark.parametrize(("same_answer", "agreed"), [(None, 0), ("same_meaning", 1)])
def test_the_proxy_accepts_a_rewording_only_with_same_meaning(node, same_answer, agreed):
    settings = {"endpoints": node.endpoint, "name": f"proxy-{agreed}", "deadline": 10}
    with cache_from(settings | {"same_answer": same_answer})._adapter.cache as cache:
        assert cache.store(QUESTION, "The capital of France is Paris.")
        assert cache.store(PARAPHRASE, "Paris is the capital of France.")
        assert {"compared": 1, "agreed": agreed}.items() <= cache.statistics().items()


def test_the_manual_has_each_option_of_the_proxy():
    reference = (rig.PAGE.parents[1] / "reference/semantic-cache.md").read_text()
    assert [name for name in OPTIONS if f"\n| `{name}` |" not in reference] == []
