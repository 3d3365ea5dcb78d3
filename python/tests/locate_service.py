"""The real `terrace locate`, and chunks for it to find."""

import contextlib
import json
from array import array

import terrace
from several_nodes import each_key
from support.servers import Server
from support.web import DIRECT
from terrace import programs


@contextlib.contextmanager
def locate(endpoints, *options):
    """Yields a function that asks `terrace locate`, and chunks for it to find."""
    command = [programs.path_of("terrace"), "--node", endpoints, "--json", "locate", "--port", "0"]
    service = Server([*command, *options])
    try:
        url = service.ready["url"]
        yield lambda **query: json.load(DIRECT.open(url, json.dumps(query).encode()))
    finally:
        code = service.stop()
    assert code == 0, service.log()


def model(block_tokens, **fields):
    layer = terrace.Layer(kv_heads=1, head_dim=8, dtype="f16")
    return terrace.Fingerprint("model", tokens_per_chunk=block_tokens, layers=[layer], **fields)


def put_chunks(namespace, keys):
    size = 16 * namespace.fingerprint.tokens_per_chunk
    memory = array("B", bytes(size))
    planes = [terrace.Plane(memory.buffer_info()[0], size, size, 1, 0, v) for v in (False, True)]
    for key in each_key(keys):
        namespace.put_blocks(key, terrace.Pool(planes), [0]).wait().check()
