"""The parts of document reuse that need no engine: requests, separators, files and formulas."""

import contextlib
import json
import random
import types
from array import array
from datetime import date

import pytest
import terrace
from support.ports import closed_address
from support.waiting import until
from terrace.__main__ import main
from terrace.engines.core.documents.dates import Dates
from terrace.engines.core.documents.separator import Cutter
from terrace.engines.core.documents.variants import Variant
from terrace.rag import SEPARATOR, aligned_request, chat_request
from terrace.rag.folder import CHARACTERS_MAX, documents_in, files_in
from terrace.rag.generators import Generation, Generators, ingest_request
from terrace.rag.metis import Candidate, Configuration, Profile, choose


def test_any_tokenizer_finds_the_documents_of_a_request():
    for seed in range(300):
        draw = random.Random(seed)
        texts = [
            "".join(draw.choices(["ab", " ", "\n", "c.", "é"], k=draw.randint(4, 30))).strip()
            + "ab"
            for _ in range(draw.randint(1, 4))
        ]
        request = chat_request("", texts, f"why{SEPARATOR}not{SEPARATOR}so")
        text, pieces = request["messages"][0]["content"], []
        while text:
            pieces.append(text[: draw.randint(1, 2)])
            text = text[len(pieces[-1]) :]
        count = request["extra_body"]["kv_transfer_params"]["document_count"]
        ranges = Cutter(pieces.__getitem__).cut(range(len(pieces)), SEPARATOR)[:count]
        assert ["".join(pieces[begin:end]).strip() for begin, end in ranges] == texts, seed


def test_a_token_that_a_separator_shares_belongs_to_no_document():
    pieces = ["lead", "=#", "=one", " two", " three=", "#=", "question"]
    assert Cutter(pieces.__getitem__).cut(range(7), "=#=") == [(3, 4)]


def test_a_request_does_not_depend_on_how_its_files_were_read():
    assert chat_request("a\r\n", ["\ufeffb\r\nc\r\n", " "], "d") == chat_request("a", ["b\nc"], "d")
    assert chat_request("a", [], "d")["extra_body"] == {"kv_transfer_params": {"documents": []}}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"documents": "one"}, "must be a list"),
        ({"repair": "magic"}, "one of query, none"),
        ({"cache_slat": None}, "unknown keyword cache_slat"),
        ({"cache_salt": ""}, "not empty"),
        ({"amount": 0.15}, "write 15 for 15 %"),
        ({"separator": "\n\n"}, "not only spaces"),
        ({"system": "a = # = b"}, "contains the separator"),
    ],
)
def test_a_wrong_request_is_refused(arguments, message):
    with pytest.raises(ValueError, match=message):
        chat_request(**{"system": "", "documents": ["a"], "question": "b"} | arguments)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32"])
def test_files_are_read_as_editors_save_them(tmp_path, encoding):
    (tmp_path / "a.md").write_bytes("Größe\r\nzwei".encode(encoding))
    lines = ['{"id": 1, "text": "one\u2028é"}', "", '"two"', '{"text": " "}', "{", '{"body": "x"}']
    (tmp_path / "b.JSONL").write_bytes("\r\n".join(lines).encode(encoding))
    (tmp_path / ".git").mkdir()
    (tmp_path / ".git/hidden").write_text("no document")
    read = [each for file in files_in(tmp_path, ["*"]) for each in documents_in(file)]
    assert [each.text for each in read] == ["Größe\nzwei", "one\u2028é", "two", "", ""]
    assert [each.name[-2:] for each in read if each.error] == [":5", ":6"]
    assert files_in(tmp_path, ["*.md", "*.txt"]) == [tmp_path / "a.md"]


@pytest.mark.parametrize(
    ("content", "message"),
    [(b"caf\xe9 au lait", "UTF-8"), (b"%PDF\0", "UTF-8"), (b"a" * (CHARACTERS_MAX + 1), "cut it")],
    ids=["latin-1", "binary", "long"],
)
def test_what_is_no_document_gets_a_message(tmp_path, content, message):
    (tmp_path / "file").write_bytes(content)
    (document,) = documents_in(tmp_path / "file")
    assert message in document.error


@pytest.mark.parametrize(
    "content",
    [
        json.dumps([{"id": 1, "text": "one"}, " ", "twö"], indent=2),
        '{"text": "one"}\r\n\r\n"twö"\r\n',
    ],
    ids=["array", "lines"],
)
def test_a_json_file_has_passages(tmp_path, content):
    (file := tmp_path / "a.JSON").write_bytes(content.encode("utf-16"))
    assert [(each.text, each.error) for each in documents_in(file)] == [("one", ""), ("twö", "")]


@pytest.mark.parametrize(
    ("name", "content", "message"),
    [
        ("a.pdf", "%PDF-1.4\ntrailer<</Root 1 0 R>>\n%%EOF", "a PDF file; extract its text"),
        ("a.doc", "{\\rtf1 one}", "RTF"),
        ("a", "\n%!PS-Adobe-3.0", "PostScript"),
        ("a.csv", "id,text\n1,one", "it is a table"),
        ("a.json", '{"passages": ["one"]}', 'have the string "text"'),
        ("a.json", '["one",\n"two"', "line 2 column 6"),
    ],
)
def test_the_source_of_a_format_is_a_document_only_on_request(tmp_path, name, content, message):
    (file := tmp_path / name).write_text(content)
    (document,) = documents_in(file)
    assert message in document.error
    assert [each.text for each in documents_in(file, verbatim=True)] == [content]


def test_a_salt_is_a_field_of_the_request_itself(tmp_path, monkeypatch):
    sizes = {"block_tokens": 4, "pad_token": 0}
    requests = [
        chat_request("a", ["b"], "c", cache_salt="ann"),
        aligned_request([1], [[2]], [3], **sizes, cache_salt="ann"),
    ]
    sent = lambda request, **_: requests.append(request) or {}  # noqa: E731
    server = types.SimpleNamespace(url="server", chat=sent)
    monkeypatch.setattr("terrace.rag.ingest.Server", lambda *_: server)
    (tmp_path / "b").write_text("b")
    main(["ingest", str(tmp_path), "--server", "server", "--jobs", "1", "--cache-salt", "ann"])
    assert len(requests) == 3
    for request in requests:
        assert request["extra_body"]["cache_salt"] == "ann"
        assert "cache_salt" not in request["extra_body"]["kv_transfer_params"]
    with pytest.raises(ValueError, match="unknown keyword salt"):
        aligned_request([1], [[2]], [3], **sizes, salt="ann")


def test_a_field_of_another_connector_is_named_and_still_sent():
    with pytest.warns(UserWarning, match="unknown keyword remote_engine_id"):
        request = chat_request("a", ["b"], "c", remote_engine_id="one")
    assert request["extra_body"]["kv_transfer_params"]["remote_engine_id"] == "one"


@pytest.mark.parametrize("form", ["%Y-%m-%d", "%d %B %Y", "%d %b %Y", "%A, %B %-d, %Y"])
def test_todays_date_ends_the_shared_prefix_without_a_template(form):
    dates = Dates(types.SimpleNamespace(decode=lambda tokens: bytes(tokens).decode()))
    today, fixed = (f"Date: {day:{form}}. Answer." for day in (date.today(), date(2024, 7, 26)))
    assert dates.undated(today.encode()) == len("Date:")
    assert dates.undated(fixed.encode()) == len(fixed)
    other = f"Order 3{date.today():%d %B %Y}"
    assert dates.undated(other.encode()) == len(other)


@pytest.mark.parametrize(("refused", "warnings"), [("system", 0), ("user", 1)])
def test_a_template_that_fails_for_every_chat_is_reported(refused, warnings, caplog):
    def render(chat, **_):
        if any(message["role"] == refused for message in chat):
            raise ValueError("no such role")
        return chat[0]["content"]

    template = {"chat_template": "text", "get_chat_template": lambda: "text"}
    Dates(types.SimpleNamespace(**template, apply_chat_template=render))
    assert caplog.text.count("no such role") == warnings


def test_ingest_says_why_it_cannot_start(tmp_path, capsys):
    with closed_address() as closed:
        command = ["--server", f"{closed}/v1/"]
        (tmp_path / "empty").mkdir()
        (tmp_path / "a.jsonl").write_text(json.dumps("text"))
        cases = {"none": "No such file", "empty": "has no documents", "a.jsonl": "does not answer"}
        for name, message in cases.items():
            assert main(["ingest", str(tmp_path / name), *command]) == 2
            assert message in capsys.readouterr().err


def test_a_variant_needs_more_repair_the_less_of_its_context_returns():
    a, b, c = (bytes([number] * 8) for number in (1, 2, 3))
    name = terrace.DocumentId.root([1]).then([2, 3], "approximate")
    variant = Variant(name, ((a, 3.0), (b, 1.0)), 0.5, array("f", [0.25, 1]))
    assert Variant.unpack(variant.pack()) == variant
    assert len(variant.pack()) == Variant.packed_bytes(2)
    contexts = ([a, b], [a, c, b], [a], [b], [b, a], [c], [])
    assert [variant.share_to_repair(now, 1) for now in contexts] == [
        0,
        0,
        0.125,
        0.375,
        0.5,
        0.5,
        0.5,
    ]
    assert Variant.impact_of([], 4, [], 2) == 0.5
    assert Variant.impact_of([6], 4, [3], 2) == pytest.approx(0.7311, abs=1e-4)


def test_mepic_pads_the_prompt_at_its_end_and_documents_at_their_front():
    sizes = {"block_tokens": 4, "pad_token": 0}
    request = aligned_request([1], [[2] * 5, [], [3] * 4], [4], **sizes, ingest="memory")
    assert request["prompt"] == [1, 0, 0, 0, 0, 0, 0, 2, 2, 2, 2, 2, 3, 3, 3, 3, 4]
    assert request["extra_body"]["kv_transfer_params"] == {
        "documents": [[4, 12], [12, 16]], "repair": "mepic-aligned", "ingest": "memory",
    }  # fmt: skip
    with pytest.raises(ValueError, match="question is empty"):
        aligned_request([1], [[2]], [], **sizes)


# Documents have 100 tokens, and the rest of a request has 20.
@pytest.mark.parametrize(
    ("profile", "free_tokens", "expected"),
    [
        (Profile(2, joint=False), 10**6, ("map-rerank", 6, 720)),
        (Profile(2, joint=False, complex=True), 479, ("map-rerank", 3, 360)),
        (Profile(2, joint=True), 10**6, ("stuff", 6, 620)),
        (Profile(2, joint=True), 420, ("stuff", 4, 420)),
        (Profile(2, joint=True, complex=True), 10**6, ("map-reduce", 6, 1920, 200)),
        (Profile(2, True, True, summary_tokens=(30, 50)), 670, ("map-reduce", 4, 668, 47)),
        (Profile(2, joint=True, complex=True), 299, ("stuff", 2, 220)),
        (Profile(9, joint=True), 10**6, ("stuff", 10, 1020)),
        (Profile(5, joint=True), 350, ("stuff", 3, 320)),
        (Profile(5, joint=False), 350, ("map-rerank", 2, 240)),
        (Profile(5, joint=True), 119, None),
    ],
)  # fmt: skip
def test_metis_takes_the_largest_configuration_that_fits(profile, free_tokens, expected):
    chosen = choose(profile, [Candidate(100)] * 10, free_tokens, 20)
    assert chosen == (expected and Configuration(*expected))


def test_metis_agrees_with_a_search_of_all_configurations():
    for seed in range(300):
        draw = random.Random(seed)
        pieces, joint, hard = draw.randint(1, 3), draw.random() < 0.8, draw.random() < 0.8
        lengths, free = draw.choices(range(20, 200), k=9), draw.randint(100, 1500)
        needs = []  # the prompt and the answer of each request that runs at once
        for count in range(pieces, 3 * pieces + 1):
            some = lengths[:count]
            needs += [[sum(some) + 25]] if joint else [[each + 25 for each in some]]
            needs += [[each + 25 + s for each in some] for s in range(30, 61) if joint and hard]
        fit = [sum(each) for each in needs if sum(each) <= free]
        profile = Profile(pieces, joint, hard, (30, 60))
        chosen = choose(profile, list(map(Candidate, lengths)), free, 25)
        if fit:
            assert (chosen.memory_tokens, chosen.documents >= pieces) == (max(fit), True), seed
        else:
            assert chosen is None or (chosen.documents < pieces and chosen.memory_tokens <= free)


def test_a_generator_that_is_down_gives_an_error():
    name = terrace.DocumentId.root([1]).then([2])
    with closed_address() as closed, contextlib.closing(Generators([closed])) as generators:
        generation = generators.start(Generation("any", name, ingest_request([1], [2], None)))
        until(lambda: generation.done, "the generation ends")
    assert "does not answer" in generation.error
