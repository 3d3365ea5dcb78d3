"""The manual's examples for SGLang run as pasted. tools/check-long runs this file."""

import contextlib
import subprocess
import sys

import pytest
from manual_examples import scripts
from manual_reader import Reader

SERVER = "127.0.0.1:30000"
SERVER_NEEDS = ("soundfile==0.14.0",)  # beyond the engine that the other tests run
LAUNCH = (
    "import host_platform.sglang_device, runpy;"
    " runpy.run_module('sglang.launch_server', run_name='__main__')"
)
ON_A_CPU = (
    "--device cpu --attention-backend torch_native --grammar-backend none"
    " --max-total-tokens 4096 --context-length 4096 --sleep-on-idle"
)


@pytest.mark.parametrize("adapter", ["TerraceLinker", "TerraceHiCache"])
def test_sglang_hits_after_its_own_cache_is_emptied(tmp_path, adapter):
    examples = scripts("docs/engines/sglang.md")
    (start,), (ask,) = ([each for each in examples if word in each] for word in (adapter, " try "))
    assert "\npython -m sglang.launch_server " in start
    python = f'shift 2; exec {sys.executable} -c "{LAUNCH}" "$@" {ON_A_CPU}'
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", tmp_path]
    subprocess.run([*install, *SERVER_NEEDS], check=True)
    with contextlib.ExitStack() as stack:
        reader = Reader(stack, tmp_path, {"python": python})
        terminal = reader.paste(start).until_serving(SERVER)
        assert "Terrace features" in terminal.output()
        assert reader.tokens_that_try_loads(ask) >= 512
