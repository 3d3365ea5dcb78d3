"""`python -m terrace demo --semantic`, as a user runs it, and its reader of questions."""

import csv
import json

import pytest
from terrace.__main__ import main
from terrace.evaluation.question_file import read_questions
from terrace.evaluation.shop_questions import shop_questions
from test_demo import demo

PAIRS = [("Where is my order, please?", "tracking"), ('What is a "Größe"; a size?', "sizes")]


def test_the_default_decision_hits_within_its_rate():
    options = ("--requests", "500", "--error-rate", "0.1", "--thresholds", "0.5", "--json")
    running = demo("--semantic", "--model-seconds", "2", *options)
    output, errors = running.communicate(timeout=300)
    assert running.returncode == 0, output + errors
    learned, fixed = json.loads(output)["decisions"]
    assert learned["reasons"]["similar"] == learned["hits"] >= 25
    assert learned["wrong"] <= 50 < fixed["wrong"]
    saved = 2 * (learned["hits"] - learned["wrong"]) - learned["cache_seconds"]
    assert learned["seconds_saved"] == pytest.approx(saved)


def test_a_users_questions_on_a_running_node(node, tmp_path, capsys):
    path = tmp_path / "faq.csv"
    path.write_text("question,answer\nWhere is my order?,a\nWhere is my order now?,b\nHello,c\n")
    command = ["demo", "--semantic", "--questions", str(path), "--endpoints", node.endpoint]
    assert main([*command, "--thresholds", "0.7"]) == 0
    output = capsys.readouterr().out
    assert "3 questions with 3 answers" in output
    row = next(line for line in output.splitlines() if line.startswith("fixed at 0.7"))
    assert " 1 = 33.3 %" in row
    assert "assumed" in output


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--requests", "5"], "--requests needs --semantic"),
        (["--semantic", "--requests", "0"], "above 0"),
        (["--semantic", "--error-rate", "2"], "0.02 is 2 %"),
        (["--semantic", "--questions", "/nowhere.csv"], "/nowhere.csv"),
    ],
)
def test_wrong_usage(options, message, capsys):
    assert main(["demo", *options]) == 2
    assert message in capsys.readouterr().err


def test_no_built_in_question_repeats():
    pairs = shop_questions(1)
    assert len(dict(pairs)) == len(pairs) > 10_000


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("delimiter", ",;\t")
def test_files_are_read_as_spreadsheets_save_them(tmp_path, encoding, delimiter):
    rows = [["Our questions"], [], ["id", " Label", "Question ", ""]]
    rows += [[7, answer, question.replace(" is ", "\nis "), ""] for question, answer in PAIRS]
    with (tmp_path / "a.csv").open("w", encoding=encoding, newline="") as file:
        csv.writer(file, delimiter=delimiter).writerows([*rows, ["", "", ""]])
    assert read_questions(tmp_path / "a.csv") == PAIRS


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "no header"),
        (b"Where is it?,tracking\n", "name one column question or"),
        (b"text,label\n", "no question below its header"),
        (b"text,label\na,b\nHi, where is it?,b\n", "line 3: more cells than the header; quote"),
        (b"text,label\na,\n", "line 2: no answer"),
        (b'text,label\n"a,b\nc,d\n', "line 3: unexpected end"),
        (b"text,label\nGr\xf6\xdfe,b\n", "CSV UTF-8"),
    ],
)
def test_a_wrong_file_is_refused(tmp_path, data, message):
    (tmp_path / "a.csv").write_bytes(data)
    with pytest.raises(ValueError, match=message):
        read_questions(tmp_path / "a.csv")
