"""The manual's example for LMCache runs as pasted. tools/check-long runs this file."""

import contextlib
import pathlib
import sys

from manual_examples import scripts
from manual_reader import Reader

SERVER = "127.0.0.1:8000"
ON_A_CPU = f"--dtype float32 --enforce-eager --kv-cache-memory-bytes {512 << 20}"
# The command `vllm` fails in vLLM's wheel for CPUs.
VLLM = f'shift; exec python -m vllm.entrypoints.openai.api_server --model "$@" {ON_A_CPU}'
# The default mode of transfer needs a GPU, and the tests' environment lacks the metrics' exporter.
LMCACHE = (
    f'exec {pathlib.Path(sys.executable).with_name("lmcache")} "$@"'
    " --supported-transfer-mode auto --disable-observability"
)


def test_lmcache_stores_on_the_node(tmp_path):
    with contextlib.ExitStack() as stack:
        reader = Reader(stack, tmp_path, {"vllm": VLLM, "lmcache": LMCACHE})
        reader.paste(scripts("docs/engines/others.md")[0]).until_serving(SERVER)
        reader.ask_until_stored(SERVER)
