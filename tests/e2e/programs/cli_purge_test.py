#!/usr/bin/env python3
"""Goal: a purge that exits with 0 has erased what it selected for good, and nothing else; tokens
come and go without a restart. Method: real nodes and controllers from `cluster init`, of which some
are away during the purge.

Usage: cli_purge_test.py DIRECTORY_OF_PROGRAMS"""

import shutil
import time
import unittest

from cli_harness import CliCase, Node
from cluster_harness import SMALL, RunningCase, files_in
from support.ports import free_addresses


class ClusterPurgeTest(RunningCase):
    def put(self, tenant, node, prefix, *options, count=12):
        names = [f"{prefix}-{i}" for i in range(count)]
        for name in names:
            (self.root / name).write_text(f"secret of {name};" * 300)
        self.admin(*self.as_engine(tenant, node), "put", "--durability", "nvme", *options, *names)
        return names

    def on_disk(self, prefix):
        files = files_in(self.folder / "hosts").values()
        return any(f"secret of {prefix}-".encode() in content for content in files)

    def test_nodes_that_were_away_obey_before_they_serve(self):
        nodes = a, b, c = free_addresses(3)
        written = self.init(*nodes, "--tenants", "chat,search", *SMALL, "--nvme-bytes", "16MiB")
        running = self.start(written)
        self.wait_for_states(dict.fromkeys(nodes, "up"))
        self.wait_until(
            lambda: len(self.ask("--node", a, "tier", "status")["nodes"]) == 3,
            "the first node knows all three",
        )
        # Placement differs between runs. Of 12 objects, a node gets none in one run of 130.
        self.put("chat", a, "alice", "--session", "alice", "--pin", count=48)
        kept = self.put("chat", a, "bob", "--session", "bob")
        other = self.put("search", a, "other", "--session", "alice")
        self.assertTrue(any("alice" in n for n in self.names("--node", c, "--scope", "named")))

        def only(role, address=None):
            hosts = [h for h in written["hosts"] if h[role] and address in (None, h[role])]
            return {
                "hosts": [
                    {"node": "", "controller": ""} | {k: h[k] for k in ("folder", role)}
                    for h in hosts
                ]
            }

        running[c].kill()
        purge = ("--node", a, "purge", "--session", "alice", "--overwrite", "--yes")
        failed = self.ask(*purge, code=2)
        self.assertEqual([each["node"] for each in failed["failed_nodes"]], [c])
        self.admin("cluster", "remove", c, "--force")
        self.wait_until(lambda: self.ask(*purge, code=None)["ok"], "the purge succeeds")
        kept += self.put("chat", a, "later", "--session", "alice")

        # The nodes alone remember the purge, and teach it to a controller that has lost its data.
        (controller,) = only("controller")["hosts"]
        for address in (controller["controller"], b):
            running[address].kill()
        shutil.rmtree(self.folder / controller["folder"] / "terrace-controller")
        self.start(only("controller"))
        self.start(only("node", b))
        self.wait_for_states({a: "up", b: "up", c: "no member"})
        self.start(only("node", c))
        self.assertFalse(any("alice" in n for n in self.names("--node", c, "--scope", "named")))
        self.wait_for_states(dict.fromkeys(nodes, "up"))
        self.wait_until(
            lambda: self.names("--node", a) == sorted(kept), "only the kept objects are listed"
        )
        self.assertEqual(self.names(*self.as_engine("search", a)), sorted(other))
        self.wait_until(lambda: not self.on_disk("alice"), "no file has the purged bytes")
        self.assertTrue(self.on_disk("bob"))

        theirs = ("--token-file", self.folder / "engines/search.token")
        self.assertIn('is for tenant "search"', self.admin(*theirs, *purge, code=2).stderr)
        self.assertEqual(self.ask("purge", "--yes")["objects"], len(kept))
        self.assertEqual(self.names(*self.as_engine("search", a)), sorted(other))

    def test_tokens_are_added_rotated_and_revoked(self):
        a, b = free_addresses(2)
        self.start(self.init(a, *SMALL))
        self.wait_for_states({a: "up"})

        def works(token, node=a):
            command = ("--node", node, "--tenant", "acme", "--token-file", token, "node", "status")
            return self.admin(*command, code=None).returncode == 0

        token, first = self.folder / "engines/acme.token", self.root / "first"
        self.admin("cluster", "token", "add", "acme")
        self.admin("cluster", "token", "add", "acme", code=1)
        shutil.copy(token, first)
        self.admin("cluster", "token", "rotate", "acme")
        self.wait_until(lambda: works(token), "the new token works")
        self.assertTrue(works(first))
        self.admin("cluster", "token", "revoke", "acme", "--old")
        for whose in ("--admin", "--nodes"):
            self.admin("cluster", "token", "revoke", whose, code=2)
            self.admin("cluster", "token", "rotate", whose)
            self.admin("cluster", "token", "revoke", whose, "--old")
        self.wait_until(lambda: not works(first) and works(token), "only the new token works")
        self.wait_until(lambda: self.ask("cluster", "status", code=None)["ok"], "all is well")
        shutil.copy(token, first)
        self.assertIn("acme", self.admin("cluster", "token", "revoke", "acne", code=1).stderr)
        self.admin("cluster", "token", "revoke", "acme")
        self.start(self.init(b))
        self.wait_for_states({a: "up", b: "up"})
        self.wait_until(lambda: not works(first), "the revoked token is refused")
        self.assertFalse(works(first, b))

    def test_the_cluster_keeps_a_token_that_no_file_has_until_it_is_revoked(self):
        (a,) = free_addresses(1)
        written = self.init(a, *SMALL)
        node, host = (next(h for h in written["hosts"] if h[k]) for k in ("node", "controller"))
        controller = self.start(written)[host["controller"]]
        self.wait_for_states({a: "up"})
        config = self.folder / node["folder"] / "etc/terrace/node.toml"
        without = config.read_text()
        self.assertTrue(self.ask("cluster", "token", "add", "acme")["in_cluster"])
        config.write_text(without)
        shutil.copy(self.folder / "engines/acme.token", self.root / "token")
        status = ("--tenant", "acme", "--token-file", "token", "node", "status")
        self.wait_until(lambda: self.admin(*status, code=None).returncode == 0, "the token works")
        controller.kill()
        revoke = ("cluster", "token", "revoke", "acme")
        self.assertIn("stays valid", self.admin(*revoke, code=2).stderr)
        self.admin(*status)
        self.start({"hosts": [host | {"node": ""}]})
        self.admin(*revoke)
        self.wait_until(
            lambda: self.admin(*status, code=None).returncode != 0, "the revoked token is refused"
        )


class OneNodePurgeTest(CliCase):
    def test_clear_says_that_pinned_objects_stay_and_purge_erases_them(self):
        self.run_terrace("put", "--namespace", "ours", "--pin", self.write_file("pinned", 100))
        self.run_terrace("put", "--namespace", "ours", self.write_file("plain", 100))
        self.run_terrace("put", "--namespace", "theirs", self.write_file("theirs", 100))
        cleared = self.run_json("clear", "--namespace", "ours", "--yes", code=1)
        self.assertEqual((cleared["cleared"], cleared["kept"]), (1, 1))
        self.run_terrace("purge", "--namespace", "ours", code=1)  # without --yes
        self.run_terrace("purge", "--session", "", "--yes", code=2)
        self.assertIn(b"mean ours", self.run_terrace("purge", "--namespace", "our", "--yes").stderr)
        self.assertEqual(self.run_json("purge", "--namespace", "ours", "--yes")["objects"], 1)
        self.assertEqual(len(self.run_json("ls", "--namespace", "theirs")["objects"]), 1)

    def test_a_maximum_age_holds_for_older_and_for_pinned_objects(self):
        config = self.root / "aged.toml"
        config.write_text('[[tenant]]\nname = "default"\nmax_age = "1h"\n')
        for name, flags in (("before", ()), ("after", ("--config", config))):
            node = Node(self.root / "aged", *flags)
            try:
                at = ("--node", node.name)
                put = ("put", "--pin", "--durability", "nvme", "--key", name)
                self.run_terrace(*at, *put, self.write_file(name, 100), node=False)
                listed = self.run_json(*at, "ls", node=False)["objects"]
                self.assertEqual([each["name"] for each in listed], [name])
                explained = self.run_json(*at, "explain", name, node=False)["nodes"][0]
            finally:
                node.stop()
        self.assertAlmostEqual(explained["expires_unix_s"], time.time() + 3600, delta=300)


if __name__ == "__main__":
    unittest.main()
