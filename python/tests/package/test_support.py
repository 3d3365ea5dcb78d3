"""The logic of the tests' own support package. Small Python programs stand in for the servers."""

import math
import pathlib
import random
import signal
import socket
import subprocess
import sys

import pytest
from support import ports, servers
from support.metrics import Page, Series
from support.waiting import step_until, until

PAGE = Page(
    r"""# HELP reads_total Reads.
# TYPE reads_total counter
reads_total{tier="dram",result="ok"} 3
reads_total{tier="nvme",result="ok"} 4.5e1
reads_total{tier="nvme",result="failed"} 1
reads_total_bytes 1000

vllm:limit +Inf
sessions{client="a \"b\", {c} \\n\n"} 2
"""
)
READY = """print('{"control_port": 7}', flush=True); signal.pause()"""


def python_server(program):
    return servers.Server([sys.executable, "-I", "-S", "-c", f"import signal, sys; {program}"])


def test_a_wait_returns_the_first_true_result():
    results = iter([None, [], ["found"], ["later"]])
    assert until(lambda: next(results), "it is found", pause=0) == ["found"]


def test_a_wait_that_fails_says_what_it_waited_for():
    with pytest.raises(AssertionError) as failed:
        until(lambda: False, "the node is up", 0.01, pause=0, details=lambda: "its log")
    assert str(failed.value) == "after 0.01 s still not: the node is up\nits log"


def test_steps_run_only_while_the_condition_is_false():
    steps = []
    for _ in range(2):
        step_until(lambda: len(steps) >= 3, lambda: steps.append(None), "three steps have run")
        assert len(steps) == 3


def test_a_selector_has_the_whole_name_and_some_labels():
    assert PAGE.total("reads_total") == 49
    assert PAGE.total('reads_total{tier="nvme"}') == 46
    assert PAGE.value('reads_total{result="ok",tier="nvme"}') == 45
    assert PAGE.value("vllm:limit") == math.inf
    assert PAGE.total("reads") == PAGE.total('reads_total{tier="nv"}') == 0
    assert len(PAGE.all_series()) == 6


def test_a_label_may_hold_any_character():
    assert PAGE.series("sessions") == [Series("sessions", {"client": 'a "b", {c} \\n\n'}, 2)]


@pytest.mark.parametrize("selector", ["writes_total", 'reads_total{tier="s3"}', "reads_total"])
def test_a_value_needs_exactly_one_series(selector):
    with pytest.raises(LookupError, match="instead of one"):
        PAGE.value(selector)


@pytest.mark.parametrize("selector", ["", "reads_total{tier=dram}", 'reads_total{tier="dram"'])
def test_a_malformed_selector_is_no_total_of_zero(selector):
    with pytest.raises(ValueError, match=r"not a selector|no name"):
        PAGE.total(selector)


def test_free_ports_differ_and_are_released():
    assert len(set(ports.free_ports(20))) == 20
    socket.create_server((ports.LOOPBACK, ports.free_port())).close()


def test_free_ports_do_not_follow_the_seed_of_the_process():
    state, drawn = random.getstate(), set()
    for _ in range(5):
        random.setstate(state)
        drawn.add(ports.free_port())
    assert len(drawn) > 1


def test_free_addresses_leave_room_for_the_ports_of_each_host():
    first, second = (int(each.rpartition(":")[2]) for each in ports.free_addresses(2))
    assert second - first == ports.PORTS_PER_ADDRESS


def test_a_closed_address_refuses_connections():
    with ports.closed_address() as address:
        host, _, port = address.rpartition(":")
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((host, int(port)))


def test_a_server_has_its_address_and_keeps_its_log():
    server = python_server(f"print('begun', file=sys.stderr); {READY}")
    try:
        assert server.name == "127.0.0.1:7"
        assert server.log() == "begun\n"
    finally:
        code = server.stop()
    assert code == server.stop() == -signal.SIGTERM
    assert server.log() == "begun\n"


def test_a_server_that_ends_early_gives_its_code_and_its_log():
    with pytest.raises(servers.EndedEarlyError, match="before it was ready: no room") as ended:
        python_server("sys.exit('no room')")
    assert ended.value.code == 1
    assert ended.value.log == "no room\n"


def test_a_silent_server_is_an_error(monkeypatch):
    monkeypatch.setattr(servers, "READY_SECONDS", 0.01)
    with pytest.raises(TimeoutError, match="was not ready"):
        python_server("signal.pause()")


def test_a_server_that_does_not_stop_is_an_error_and_is_killed():
    server = python_server(f"signal.signal(signal.SIGTERM, signal.SIG_IGN); {READY}")
    with pytest.raises(subprocess.TimeoutExpired):
        server.stop(seconds=0.01)
    assert server.process.returncode == -signal.SIGKILL


def test_the_package_needs_only_the_standard_library():
    folder = pathlib.Path(servers.__file__).parent
    modules = ", ".join(f"support.{path.stem}" for path in folder.glob("[!_]*.py"))
    command = [sys.executable, "-E", "-S", "-B", "-c", f"import {modules}"]
    subprocess.run(command, cwd=folder.parent, check=True)
