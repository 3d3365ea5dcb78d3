"""The manual's examples for SGLang run as pasted. tools/check-long runs this file."""

import contextlib
import subprocess
import sys

import pytest
from manual_conversation import Launch, check_conversation
from manual_examples import scripts
from manual_reader import Reader, install_wheel

SERVER = "127.0.0.1:30000"
COMMAND = "python -m sglang.launch_server"
SERVER_NEEDS = ("soundfile==0.14.0",)  # beyond the engine that the other tests run
LAUNCH = (
    "import host_platform.sglang_device, runpy;"
    " runpy.run_module('sglang.launch_server', run_name='__main__')"
)
ON_A_CPU = (
    "--device cpu --attention-backend torch_native --grammar-backend none"
    " --max-total-tokens 4096 --context-length 4096 --sleep-on-idle"
)


def example_with(word):
    (example,) = (each for each in scripts("docs/engines/sglang.md") if word in each)
    return example


@pytest.fixture(params=["TerraceLinker", "TerraceHiCache"])
def start(request):
    example = example_with(request.param)
    assert f"\n{COMMAND} " in example
    return example


@pytest.fixture
def installed(tmp_path):
    """Comes before `reader`, whose network has no package index. `tmp_path` has SERVER_NEEDS."""
    return f"{install_wheel(tmp_path)}PYTHONPATH=$PYTHONPATH:{tmp_path}\n"


@pytest.fixture
def reader(tmp_path):
    python = f'shift 2; exec {sys.executable} -c "{LAUNCH}" "$@" {ON_A_CPU}'
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", tmp_path]
    subprocess.run([*install, *SERVER_NEEDS], check=True)
    with contextlib.ExitStack() as stack:
        yield Reader(stack, tmp_path, {"python": python})


def test_sglang_hits_after_its_own_cache_is_emptied(reader, start):
    terminal = reader.paste(start).until_serving(SERVER)
    assert "Terrace features" in terminal.output()
    assert reader.tokens_that_try_loads(example_with(" try ")) >= 512


def test_a_restarted_server_hits_a_conversation(installed, reader, start):
    launch = Launch.of(start, COMMAND, installed, SERVER)
    check_conversation(reader, launch, "--enable-cache-report --dtype float32")
