"""`python -m terrace demo`, as a user runs it."""

import json
import os
import pathlib
import runpy
import signal
import subprocess
import sys

import pytest
import terrace
from support.waiting import until


def demo(*options, **more):
    return subprocess.Popen(
        [sys.executable, "-m", "terrace", "demo", *options],
        env=os.environ | {"PYTHONPATH": str(pathlib.Path(terrace.__file__).parents[1])},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        **more,
    )


def test_own_node(tmp_path):
    running = demo("--tokens", "256", "--directory", str(tmp_path))
    output, errors = running.communicate(timeout=60)
    assert running.returncode == 0, output + errors
    assert output.splitlines()[-1] == "All 7 checks passed."
    assert not list(tmp_path.iterdir())


def test_running_node_is_not_killed(node):
    running = demo("--tokens", "256", "--endpoints", node.endpoint, "--json")
    report = json.loads(running.communicate(timeout=60)[0])
    assert report["passed"]
    assert report["bytes"] == 16 << 20
    assert node.running


def test_interrupted(tmp_path):
    """Ctrl-C ends the node, too, and removes its files."""
    running = demo("--directory", str(tmp_path), start_new_session=True)
    until(lambda: list(tmp_path.glob("*/*")), "the node has files", 600, pause=0.01)
    os.killpg(running.pid, signal.SIGINT)
    output, errors = running.communicate(timeout=60)
    assert running.returncode == 128 + signal.SIGINT, output + errors
    assert errors == ""
    assert not list(tmp_path.iterdir())


def test_wrong_usage():
    for options, message in {
        ("--tokens", "1"): "16 to 8192",
        ("--endpoints", "127.0.0.1:1"): "127.0.0.1:1",
        ("--directory", "/nowhere"): "in /nowhere: No such file or directory; name another",
    }.items():
        running = demo(*options)
        assert message in running.communicate(timeout=60)[1]
        assert running.returncode == 2


@pytest.mark.parametrize(
    "module", ["engines.vllm_demo", "engines.fleet_demo", "engines.hot_cold_demo", "rag.demo"]
)
def test_a_demo_starts_under_its_released_name(module, monkeypatch, capsys):
    monkeypatch.setattr(sys, "argv", [module, "--help"])
    with pytest.raises(SystemExit, match="0"):
        runpy.run_module(f"terrace.{module}", run_name="__main__")
    assert "--model" in capsys.readouterr().out
