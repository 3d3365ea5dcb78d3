"""The promises to a tenant hold on all nodes of a real cluster, also on new and returning ones."""

import os
import pty
import subprocess
import time

import pytest
from cluster_rig import Cluster, Engine
from support.waiting import until
from terrace import programs


@pytest.fixture
def cluster():
    with Cluster() as started:
        yield started


def promise(cluster, *limits):
    assert cluster.terrace("cluster", "tenant", "set", "default", *limits)["ok"]
    time.sleep(2.5)  # two heartbeats
    until(lambda: cluster.terrace("cluster", "status")["ok"], "all nodes agree")


def tenant_set(cluster, *arguments, answer=None):
    """Returns the exit code and all output. With `answer`, it runs in a terminal."""
    command = [programs.path_of("terrace"), "--node", cluster.first().endpoint]
    command += ["cluster", "tenant", "set", *arguments]
    if answer is None:
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE}
        done = subprocess.run(command, **streams, stderr=subprocess.STDOUT, check=False, timeout=60)
        return done.returncode, done.stdout.decode()
    outside, inside = pty.openpty()
    with open(outside, "r+b", buffering=0) as user, open(inside, "r+b", buffering=0) as terminal:
        user.write(f"{answer}\n".encode())
        streams = {"stdin": terminal, "stdout": terminal, "stderr": terminal}
        done = subprocess.run(command, **streams, check=False, timeout=60)
        terminal.write(b"\0")
        said = b""
        while not said.endswith(b"\0"):
            said += os.read(outside, 4096)
    return done.returncode, said.decode()


def rule_of(cluster, tenant):
    rows = cluster.terrace("cluster", "tenant", "ls")["tenants"]
    return next((row for row in rows if row["tenant"] == tenant), {})


def test_set_asks_in_a_terminal_before_it_removes_objects(cluster):
    cluster.add()
    engine = Engine(cluster)
    engine.turn(range(16))
    until(lambda: rule_of(cluster, "default").get("used_bytes") == 2 << 20, "the node reports")
    for limits, understood in (
        (("--max-age", "30"), "30 seconds after its save"),
        (("--max-age", "6M"), "6 minutes after its save"),
        (("--bytes-max", "1MiB"), "It has 2"),
    ):
        code, said = tenant_set(cluster, "default", *limits, answer="n")
        assert code != 0
        assert understood in said
        assert "nothing was changed" in said
    rule = rule_of(cluster, "default")
    assert rule["max_age_s"] == rule["bytes_max"] == 0

    assert tenant_set(cluster, "default", "--max-age", "30d", answer="y")[0] == 0
    for agreed in (("--max-age", "60d"), ("--bytes-max", "1GiB"), ("--max-age", "1d", "--yes")):
        code, said = tenant_set(cluster, "default", *agreed, answer="n")
        assert code == 0
        assert "[y/N]" not in said
    code, said = tenant_set(cluster, "default", "--max-age", "1h")  # as in a script
    assert code == 0
    assert "1 hour after its save" in said
    assert rule_of(cluster, "default")["max_age_s"] == 3600


def test_set_names_an_unknown_tenant(cluster, tmp_path):
    config = tmp_path / "tokens.toml"
    config.write_text(f'[[token]]\ntenant = "acme"\nsha256 = "{"a" * 64}"\n')
    cluster.add("--config", str(config))
    until(lambda: rule_of(cluster, "acme"), "the node reports the tenant of its file")
    warning = 'tenant "amce" is unknown: it has no token and no namespace; did you mean acme?'
    code, said = tenant_set(cluster, "amce", "--bytes-max", "1GiB", answer="n")
    assert code != 0
    assert warning in said
    assert not rule_of(cluster, "amce")
    code, said = tenant_set(cluster, "amce", "--bytes-max", "1GiB")
    assert code == 0
    assert warning in said
    for tenant, warnings in (("amce", [warning]), ("acme", [])):
        done = cluster.terrace("cluster", "tenant", "set", tenant, "--bytes-max", "2GiB")
        assert done["warnings"] == warnings


def test_a_lower_age_counts_from_the_save_also_on_a_node_that_was_away(cluster, tmp_path):
    cluster.add()
    away = cluster.add("--data-directory", str(tmp_path), "--nvme-bytes", "16MiB")
    engine, old, young = Engine(cluster), range(20), range(20, 40)
    promise(cluster, "--max-age", "1h")
    engine.turn(old)
    assert {engine.home_of(chat) for chat in old} == {"n0", "n1"}
    saved = time.monotonic()
    away.stop()
    time.sleep(9)
    engine.turn(young)
    assert cluster.terrace("cluster", "tenant", "set", "default", "--max-age", "8s")["ok"]
    away.start()
    engine = Engine(cluster)
    until(lambda: engine.turn(old, store=False) == 0, "the old ones have ended")
    assert engine.turn(young, store=False) == 1 or time.monotonic() - saved > 16
    until(lambda: engine.turn(young, store=False) == 0, "the young ones have ended")


def test_a_new_node_and_a_new_controller_keep_the_rules(cluster):
    cluster.add()
    cluster.client()
    promise(cluster, "--max-age", "4s", "--bytes-max", "1GiB")
    cluster.controller.restart()
    rules = [{"tenant": "default", "max_age_s": 4, "bytes_max": 1 << 30, "tokens": 0}]
    rules[0]["used_bytes"] = 0
    until(lambda: cluster.terrace("cluster", "tenant", "ls").get("tenants") == rules, "it knows")
    cluster.add()
    engine, chats = Engine(cluster), range(20)
    engine.turn(chats)
    assert "n1" in {engine.home_of(chat) for chat in chats}
    time.sleep(5)
    assert engine.turn(chats, store=False) == 0
    promise(cluster, "--bytes-max", "0")
    assert cluster.terrace("cluster", "tenant", "ls")["tenants"][0]["max_age_s"] == 4


def test_a_quota_holds_over_all_nodes(cluster):
    def used():
        return sum(node["used_bytes"] for node in cluster.terrace("cluster", "status")["nodes"])

    for _ in range(2):
        cluster.add()
    engine, quota = Engine(cluster), 6 << 20
    engine.turn(range(120))
    assert used() > 2 * quota
    promise(cluster, "--bytes-max", str(quota))
    until(lambda: used() <= quota, "the nodes have evicted")
    cluster.add()
    Engine(cluster).turn(range(200, 400))
    until(lambda: quota * 0.7 < used() <= quota, "three nodes share the quota", details=used)


def test_status_names_the_node_whose_file_differs(cluster, tmp_path):
    config = tmp_path / "aged.toml"
    config.write_text('[[tenant]]\nname = "default"\nmax_age = "1h"\n')
    for options in ((), ("--config", str(config)), ()):
        cluster.add(*options)
    cluster.client()
    assert cluster.terrace("cluster", "status")["problems"] == [
        "the configuration of node n1 differs from that of n0 in max_age: make them equal"
    ]
    promise(cluster, "--max-age", "30min")
