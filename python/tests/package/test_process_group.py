"""A program that a signal ends leaves no server, and no worker of a server."""

import os
import pathlib
import signal
import socket
import subprocess
import sys

import pytest
import terrace

# It never gets ready, and its worker ignores SIGTERM. The connection closes when both have ended.
SERVER = """
import os, signal, socket, sys
connection = socket.create_connection(("127.0.0.1", int(sys.argv[1])))
if os.fork() == 0:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    connection.send(b"!")
connection.recv(1)
"""
# Another thread waits for the server, as in the demo of a fleet.
PROGRAM = """
import signal, sys, tempfile
from concurrent.futures import ThreadPoolExecutor
from terrace.evaluation.process_group import exit_on_signals
from terrace.evaluation.vllm_server import OpenAiServer
for number in (signal.SIGHUP, signal.SIGINT):  # the tests may run under nohup
    signal.signal(number, signal.SIG_DFL)
exit_on_signals()
with tempfile.TemporaryDirectory(prefix="files", dir="."), ThreadPoolExecutor() as threads:
    threads.submit(OpenAiServer("stubborn", sys.argv[1:], {}, "127.0.0.1").__enter__).result()
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGKILL])
def test_servers_end_with_their_program(number, tmp_path):
    (tmp_path / "stubborn.py").write_text(SERVER)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(60)
        program = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, str(listener.getsockname()[1])],
            env=os.environ | {"PYTHONPATH": str(pathlib.Path(terrace.__file__).parents[1])},
            cwd=tmp_path,
        )
        with program, listener.accept()[0] as connection:
            connection.settimeout(60)
            assert connection.recv(1) == b"!"
            program.send_signal(number)
            assert connection.recv(1) == b""
    if number != signal.SIGKILL:
        assert program.returncode == 128 + number
        assert not list(tmp_path.glob("files*"))
