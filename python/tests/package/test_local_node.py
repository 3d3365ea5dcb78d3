"""LocalNode in a process like an engine's."""

import contextlib
import os
import resource
import socket

import pytest
import terrace
from terrace.local_node import LocalNode

SELECT_DESCRIPTORS_MAX = 1024


def test_a_node_serves_a_process_with_many_open_files():
    with contextlib.ExitStack() as stack:
        limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (limits[1], limits[1]))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        for _ in range(SELECT_DESCRIPTORS_MAX):
            stack.callback(os.close, os.open(os.devnull, os.O_RDONLY))
        node = stack.enter_context(LocalNode("--dram-bytes", "64MiB"))
        assert node.process.stdout.fileno() >= SELECT_DESCRIPTORS_MAX
        client = stack.enter_context(terrace.Client(node.endpoint, deadline=30))
        namespace = client.namespace("files", terrace.Fingerprint(model_id="files"))
        keys, loaded = namespace.raw_keys([b"key"]), bytearray(5)
        namespace.put(keys, [b"bytes"]).wait().check()
        namespace.fetch(keys, [loaded]).wait().check()
        assert loaded == b"bytes"


@pytest.mark.parametrize("end", [LocalNode.stop, LocalNode.kill])
def test_a_node_keeps_its_port_while_it_is_down(end):
    with LocalNode("--dram-bytes", "64MiB") as node:
        address = ("127.0.0.1", node.control_port)
        end(node)
        with socket.socket() as other, pytest.raises(OSError, match="already in use"):
            other.bind(address)
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(address)
        node.start()
        socket.create_connection(address).close()
