"""`python -m terrace doctor` names what is wrong, and how to mend it."""

import json

from terrace import __main__, doctor


def answer(capsys, *arguments):
    code = __main__.main(["doctor", *arguments])
    return code, capsys.readouterr().out


def test_it_finds_a_running_node(node, monkeypatch, capsys):
    monkeypatch.setenv("TERRACE_ENDPOINTS", node.endpoint)
    code, text = answer(capsys, "--json")
    checks = {check["check"]: check for check in json.loads(text)["checks"]}
    assert code == 0
    assert checks[f"node {node.endpoint}"]["verdict"] == "ok"


def test_a_node_that_does_not_answer_fails_with_advice(own_node, monkeypatch, capsys):
    monkeypatch.setenv("TERRACE_ENDPOINTS", own_node.endpoint)
    own_node.kill()
    code, text = answer(capsys)
    assert code == 1
    assert "TERRACE_ENDPOINTS" in text


def test_untested_releases_of_an_engine_are_named(monkeypatch):
    for found, verdict in (("0.32.0", "ok"), ("0.32.5+cpu", "ok"), ("0.33.1", "warn")):
        monkeypatch.setattr(doctor, "_version_of", lambda _, found=found: found)
        assert doctor.check_engine("vllm", ("0.32", "0.32")).verdict == verdict
    monkeypatch.setattr(doctor, "_version_of", lambda _: None)
    assert doctor.check_engine("vllm", ("0.32", "0.32")) is None


def test_an_allocator_with_which_vllm_refuses_connectors_is_named(node, monkeypatch, capsys):
    monkeypatch.setenv("TERRACE_ENDPOINTS", node.endpoint)
    monkeypatch.setattr(doctor, "_version_of", {"vllm": "0.36.0"}.get)
    for setting, warns in (("True", True), ("False", False)):
        given = f"max_split_size_mb:64,expandable_segments:{setting}"
        monkeypatch.setenv("PYTORCH_CUDA_ALLOC_CONF", given)
        _, text = answer(capsys)
        assert ("warn  vllm allocator" in text) == warns
        assert ("--enable-cumem-allocator" in text) == warns


def test_lines_have_four_fields_for_the_command_line(capsys):
    code, text = answer(capsys, "--lines")
    assert code == 0
    assert all(line.count("\t") == 3 for line in text.splitlines())
