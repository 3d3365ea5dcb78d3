#!/usr/bin/env python3
"""Goal: `terrace cluster` sets up a cluster that works, and no command hides a dead node.
Method: starts real nodes and controllers from the files of `cluster init`, with TLS and tokens, and
kills some. Follows docs/operate/cluster.md as far as one machine allows.

Usage: cli_cluster_test.py DIRECTORY_OF_PROGRAMS"""

import os
import pathlib
import re
import shutil
import unittest

from cli_harness import CliCase, Node
from cluster_harness import SMALL, FolderCase, RunningCase, files_in
from support.ports import free_addresses

PAGE = pathlib.Path(__file__).resolve().parents[3] / "docs/operate/cluster.md"


class InitTest(FolderCase):
    def verify(self, certificate, host):
        kind = "ip" if re.fullmatch(r"[\d.]+|.*:.*", host) else "hostname"
        self.shell(
            f'openssl verify -x509_strict -purpose sslserver -CAfile "$1" -verify_{kind} "$2" "$3"',
            self.folder / "ca.pem",
            host,
            certificate,
        )

    def test_the_page_installs_three_hosts_in_five_commands(self):
        commands = re.search(r"(?s)```sh\n(.*?)\n```", PAGE.read_text())[1].splitlines()
        self.assertEqual(commands[4:], ["terrace cluster status"])  # RunningTest has it
        (self.root / "terrace_0.2.0_amd64.deb").touch()
        (self.root / "bin").mkdir()
        (self.root / "bin/apt-get").symlink_to(shutil.which("true"))
        # Each host is a folder here.
        hosts_as_folders = """
            scp() { mkdir "${4%:}"; cp "$1" "$2" "$3" "${4%:}"; }
            ssh() { (PATH="$PWD/bin:$PATH"; cd "$1"; DESTDIR="$PWD" sh -c "$2"); }
        """
        said = self.shell("\n".join([hosts_as_folders, *commands[:4], "echo $TERRACE_ENDPOINTS"]))
        self.assertTrue(said.stdout.endswith("cache-1:7410,cache-2:7410,cache-3:7410\n"))
        for host in ("cache-1", "cache-2", "cache-3"):
            etc = self.root / f"root@{host}/etc/terrace"
            self.verify(etc / "node.pem", host)
            self.assertEqual((etc / "controller.toml").exists(), host == "cache-1")
            text = "".join(path.read_text() for path in etc.glob("*.toml"))
            self.assertIn('join = "cache-1:7413"', text)
            self.assertIn('dram_bytes = "64GiB"', text)
            named = set(re.findall(r'"/etc/terrace/(.*)"', text))
            self.assertEqual(named, {p.name for p in etc.iterdir() if p.suffix != ".toml"})
            self.assertEqual({path.stat().st_mode & 0o777 for path in etc.iterdir()}, {0o640})
        for path in (self.folder, *self.folder.rglob("*")):
            if path != self.folder / "ca.pem":
                self.assertEqual(path.stat().st_mode & 0o077, 0, path)
        on_hosts = b"".join(files_in(self.folder / "hosts").values())
        for secret in ("ca.key", "admin.token", "engines/default.token"):
            self.assertNotIn((self.folder / secret).read_bytes().strip(), on_hosts)

    def test_hosts_as_people_type_them(self):
        listed = self.root / "hosts.txt"
        listed.write_text('# rack a\r\n\r\n "d" # new\r\ne:7500,\r\n', encoding="utf-16")
        typed = ("A.Example.com., 10.0.0.7", "[2001:DB8:0::1]:7500", "fd00::2", "grpc://c/")
        hosts = self.init(*typed, "--hosts-file", listed, "--name", "all.example.com")["hosts"]
        self.assertEqual(
            {host["node"] for host in hosts} - {""},
            {"a.example.com:7410", "10.0.0.7:7410", "[2001:db8::1]:7500", "[fd00::2]:7410"}
            | {"c:7410", "d:7410", "e:7500"},
        )
        for host in hosts:
            certificate = self.folder / host["folder"] / "etc/terrace/node.pem"
            self.verify(certificate, host["node"].rpartition(":")[0].strip("[]"))
        self.verify(certificate, "all.example.com")

    def test_wrong_input_is_named_and_writes_nothing(self):
        (self.root / "etc-hosts").write_text("a\n10.0.0.1 cache-1\n")
        (self.root / "titled").write_text("Hostname\na\n")
        for arguments, why in (
            ((), "name the hosts"),
            (("a", "A"), "named twice"),
            (("a:7410", "a:7412"), "both need port 7412"),
            (("10.0.0.256",), "neither a DNS name"),
            (("..",), "neither a DNS name"),
            (("root@a",), "has a user"),
            (("0.0.0.0",), "no address"),
            (("a", "--controller", "a,b"), "--etcd"),
            (("a", "--dram-bytes", "100MiB"), "multiple of 64 MiB"),
            (("a", "--tenants", "../x"), "letters, digits"),
            (("--hosts-file", "etc-hosts"), "etc-hosts:2: write one host"),
            (("--hosts-file", "titled"), "looks like a title"),
            (("a", "--directory", "."), "neither an empty folder"),
            ([f"n{i}" for i in range(4097)], "at most 4096"),
        ):
            self.assertIn(why, self.init(*arguments, code=2)["error"]["message"])
            self.assertFalse(self.folder.exists())

    def test_a_later_host_changes_no_file(self):
        self.init("a", "--dram-bytes", "2GiB", "--tenants", "chat,search")
        before = files_in(self.folder)
        self.assertIn("exists", self.init("b", "a", code=1)["error"]["message"])
        self.assertIn("stay", self.init("b", "--controller", "b", code=2)["error"]["message"])
        self.assertEqual(files_in(self.folder), before)
        self.assertTrue(self.init("b")["added"])
        self.assertLessEqual(before.items(), files_in(self.folder).items())
        a, b = (self.folder / "hosts" / host / "etc/terrace" for host in "ab")
        self.verify(b / "node.pem", "b")
        common = [(etc / "node.toml").read_text().partition("join")[2] for etc in (a, b)]
        self.assertEqual(*common)
        shutil.rmtree(self.folder / "hosts/a")  # as for a renewal
        self.assertEqual(self.init("a")["hosts"][0]["controller"], "a:7413")


class RunningTest(RunningCase):
    def test_the_life_of_a_cluster(self):
        a, b, c = free_addresses(3)
        written = self.init(a, b, "--tenants", "chat,search", *SMALL, "--nvme-bytes", "64MiB")
        running = self.start(written)
        running |= self.start(self.init(c, "--failure-domain", "rack-b"))
        status = self.wait_for_states({a: "up", b: "up", c: "up"})
        domains = {node["node"]: node["failure_domain"] for node in status["nodes"]}
        self.assertEqual(domains, {a: "", b: "", c: "rack-b"})
        self.assertIn("all is well", self.admin("cluster", "status").stdout)
        self.wait_until(
            lambda: len(self.ask("--node", a, "tier", "status")["nodes"]) == 3,
            "the first node knows all three",
        )

        # One name stands for all members, but changes stay with the named node.
        files = {}
        for tenant in ("chat", "search"):
            files[tenant] = sorted(f"{tenant}-{i}" for i in range(40))
            for name in files[tenant]:
                (self.root / name).write_bytes(os.urandom(3000))
            self.admin(*self.as_engine(tenant, a), "put", *files[tenant])
        self.assertEqual(self.ask("--node", a, "node", "status")["node_id"], a)
        self.assertEqual(len(self.ask("--node", a, "tier", "drain", "dram")["nodes"]), 1)
        everywhere = self.ask("--node", a, "--scope", "cluster", "tier", "drain", "dram")
        self.assertEqual(len(everywhere["nodes"]), 3)
        on_b = {t: self.names(*self.as_engine(t, b), "--scope", "named") for t in files}
        self.assertTrue(all(0 < len(names) < 40 for names in on_b.values()), on_b)

        self.check_refusals(a, b)
        drained = self.ask("cluster", "drain", b)["tenants"]
        self.assertEqual(
            {each["tenant"]: each["copied"] for each in drained},
            {tenant: len(names) for tenant, names in on_b.items()},
        )
        self.assertEqual(
            self.ask("cluster", "status", code=1)["problems"], [f"node {b} is draining"]
        )
        self.check_copies(a, files["chat"], on_b["chat"].pop())
        self.admin("cluster", "drain", b, "--undo")
        self.admin("cluster", "status")

        running[b].kill()
        status = self.ask("cluster", "status", code=1)
        self.assertEqual([node["node"] for node in status["nodes"] if not node["reachable"]], [b])
        self.admin("--node", a, "node", "health")
        self.assertEqual(self.ask("--node", a, "ls", code=2)["failed_nodes"][0]["node"], b)
        self.admin("cluster", "remove", b, "--force")
        self.assertTrue(self.wait_for_states({a: "up", b: "gone", c: "up"})["ok"])
        self.wait_until(
            lambda: self.ask("--node", a, "tier", "status", code=None)["ok"],
            "the first node has dropped the removed one",
        )
        self.assertEqual(self.names(*self.as_engine("search", a)), files["search"])
        for tenant, names in on_b.items():
            for name in names[:3]:
                self.admin(*self.as_engine(tenant, a), "get", name, "-o", "back")
                self.assertEqual((self.root / "back").read_bytes(), (self.root / name).read_bytes())

        (controller,) = (host["controller"] for host in written["hosts"] if host["controller"])
        running[controller].kill()
        status = self.ask("--node", a, "cluster", "status", code=1)
        self.assertEqual(status["view_from"], a)
        self.assertEqual([node["state"] for node in status["nodes"]], ["up", "gone", "up"])
        self.assertEqual([each["role"] for each in status["controllers"]], ["fails"])
        self.assertIn(f"controller {controller}", self.admin("cluster", "drain", c, code=2).stderr)
        self.check_clear_without_controller(a)

    def check_clear_without_controller(self, a):
        clear = ("--node", a, "clear", "--namespace", "files", "--yes", "--timeout-ms", 3000)
        cleared = self.admin(*clear, code=1)
        self.assertIn("--scope cluster clears all", cleared.stderr)
        self.assertTrue(self.names("--node", a))
        cleared = self.admin(*clear, "--scope", "cluster", code=2)
        self.assertIn("not confirmed by controller", cleared.stderr)
        self.assertEqual(self.names("--node", a), [])

    def check_refusals(self, a, b):
        """None of them changes the state of b."""
        refused = self.admin(*self.as_engine("chat", a), "cluster", "drain", b, code=2)
        self.assertIn("--controller-token-file", refused.stderr)
        token = ("--controller-token-file", self.folder / "controller.token")
        refused = self.admin(*self.as_engine("chat", a), "cluster", "drain", b, *token, code=2)
        self.assertIn("any_tenant", refused.stderr)
        self.assertIn("drain it", self.admin("cluster", "remove", b, code=1).stderr)
        self.assertIn(a, self.admin("cluster", "drain", "cache-9", code=1).stderr)
        self.admin("cluster", "status")

    def check_copies(self, node, names, copied):
        """Two nodes have the object `copied`. Erases it."""

        def holders():
            explained = self.ask("--node", node, "explain", copied, code=None)
            return [each["pinned"] for each in explained["nodes"] if each["here"]]

        self.assertEqual(self.names("--node", node), names)
        self.admin("--node", node, "pin", copied)
        self.assertEqual(holders(), [True, True])
        self.admin("--node", node, "unpin", copied)
        self.admin("--node", node, "rm", copied)
        self.assertEqual(holders(), [])

    @unittest.skipUnless(shutil.which("etcd"), "needs etcd")
    def test_commands_find_the_leader_of_several_controllers(self):
        node, first, second, etcd, peer = free_addresses(5)
        self.spawn(
            "etcd",
            f"--data-dir={self.root}/etcd",
            f"--listen-client-urls=http://{etcd}",
            f"--advertise-client-urls=http://{etcd}",
            f"--listen-peer-urls=http://{peer}",
            f"--initial-advertise-peer-urls=http://{peer}",
            f"--initial-cluster=default=http://{peer}",
        )
        self.start(self.init(node, "--controller", f"{first},{second}", "--etcd", etcd, *SMALL))
        status = self.wait_for_states({node: "up"})
        by_role = {each["role"]: each["controller"] for each in status["controllers"]}
        self.assertCountEqual(by_role, ["leads", "stands by"])
        self.admin("cluster", "remove", node, "--force", "--controller", by_role["stands by"])
        self.assertEqual(self.ask("cluster", "status", code=None)["nodes"][0]["state"], "gone")


class FixedListTest(CliCase):
    def test_every_command_goes_on_after_a_dead_node(self):
        other = Node(self.root / "other")
        both = ("--node", f"{other.name},{self.node.name}")
        try:
            status = self.run_json(*both, "cluster", "status", node=False)
            self.assertEqual([node["state"] for node in status["nodes"]], ["listed"] * 2)
        finally:
            other.stop()
        self.run_terrace("put", "--key", "kept", self.write_file("kept", 100))
        self.assertIn(
            other.name.encode(),
            self.run_terrace(*both, "stat", "none", node=False, code=None).stderr,
        )
        newer = self.write_file("newer", 200)
        replaced = self.run_terrace(*both, "put", "--replace", "--key", "kept", newer, node=False)
        self.assertIn(b"may still have copies", replaced.stderr)
        self.assertEqual(
            self.run_terrace(*both, "get", "kept", node=False).stdout, newer.read_bytes()
        )
        erased = self.run_json(*both, "rm", "none", "other", node=False, code=2)
        self.assertEqual([each["erased"] for each in erased["objects"]], [False, False])
        for command, field in (
            ("node status", "nodes"),
            ("node health", "nodes"),
            ("tier status", "nodes"),
            ("tier verify dram", "nodes"),
            ("tier drain dram", "nodes"),
            ("tier trim nvme", "nodes"),
            ("tier resize dram 64MiB", "nodes"),
            ("ls", "objects"),
            ("ls --namespaces", "namespaces"),
            ("explain kept", "nodes"),
            ("pin kept", "objects"),
            ("unpin kept", "objects"),
            ("move kept --to nvme", "objects"),
            ("clear --namespace files --prefix ke --yes", "cleared"),
        ):
            with self.subTest(command):
                result = self.run_json(*both, *command.split(), node=False, code=2)
                self.assertEqual([node["node"] for node in result["failed_nodes"]], [other.name])
                self.assertFalse(result["ok"])
                self.assertTrue(result[field])
        health = self.run_terrace(*both, "node", "health", node=False, code=2)
        self.assertIn(f"{other.name}  not serving\n{self.node.name}  serv", health.stdout.decode())
        self.assertIn(b"1 of 2 nodes failed", health.stderr)
        status = self.run_json(*both, "cluster", "status", node=False, code=1)
        self.assertEqual([node["reachable"] for node in status["nodes"]], [False, True])
        self.run_terrace("--node", other.name, "cluster", "status", node=False, code=2)

    def test_one_node_under_two_names_is_found(self):
        twice = ("--node", f"{self.node.name},{self.node.name.replace('127.0.0.1', 'localhost')}")
        for command in (("doctor", "--directory", self.root), ("cluster", "status")):
            said = self.run_terrace(*twice, *command, node=False, code=1).stdout.decode()
            self.assertIn(f"is the same node as {self.node.name}", said)

    def test_a_tenant_that_gets_no_further_namespace_is_a_problem(self):
        small = Node(self.root / "few-namespaces", "--namespaces-per-tenant-max", "1")
        self.addCleanup(small.stop)
        on_small = ("--node", small.name)
        self.run_terrace(*on_small, "cluster", "status", node=False)
        self.run_terrace(*on_small, "put", self.write_file("first", 100), node=False)
        said = self.run_terrace(*on_small, "cluster", "status", node=False, code=1).stdout
        self.assertIn(b"raise --namespaces-per-tenant-max", said)


if __name__ == "__main__":
    unittest.main()
