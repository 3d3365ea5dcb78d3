#!/usr/bin/env python3
"""Goal: `terrace` reports the right result if several processes use one key at the same time.
Method: one node; concurrent writers and readers, each a real process.

Usage: cli_writers_test.py DIRECTORY_OF_PROGRAMS"""
import subprocess
import threading
import unittest

from cli_harness import PROGRAMS, CliCase

# `terrace get` fetches 32 MiB at a time, so an object of this size needs two fetches.
TWO_FETCHES = 33 << 20


class CliWritersTest(CliCase):
    def write_pattern(self, name, size):
        """Writes a file in which every line is the name of the file."""
        line = f"{name}\n".encode()
        path = self.root / name
        path.write_bytes((line * (size // len(line) + 1))[:size])
        return path

    def put_at_once(self, paths, key, *options):
        """Puts all paths at the same time. Returns the exit code and the output of each writer."""
        writers = [subprocess.Popen(
            [PROGRAMS / "terrace", "--node", self.node.name, "put", path, "--key", key,
             "--durability", "memory", *options],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) for path in paths]
        said = [writer.communicate(timeout=120)[0] for writer in writers]
        return list(zip([writer.returncode for writer in writers], said))

    def content(self, key):
        self.run_terrace("get", key, "-o", self.root / "out")
        return (self.root / "out").read_bytes()

    def test_of_several_writers_one_wins_and_the_others_hear_it(self):
        paths = [self.write_pattern(f"writer-{i}", 20_000_000) for i in range(4)]
        for key in ("first", "second", "third"):
            done = self.put_at_once(paths, key)
            self.assertEqual(sorted(code for code, _ in done), [0, 1, 1, 1], done)
            for path, (code, said) in zip(paths, done):
                if code == 0:
                    self.assertIn("stored", said)
                    self.assertEqual(self.content(key), path.read_bytes())
                else:
                    self.assertIn("holds other bytes", said)
            self.run_terrace("rm", key)

    def test_writers_of_the_same_bytes_all_succeed(self):
        path = self.write_pattern("equal", 20_000_000)
        done = self.put_at_once([path] * 4, "equal")
        self.assertEqual([code for code, _ in done], [0] * 4, done)
        self.assertEqual(sum("stored" in said for _, said in done), 1, done)
        self.run_terrace("rm", "equal")

    def test_every_writer_that_replaces_succeeds(self):
        paths = [self.write_pattern(f"replacing-{i}", 100_000) for i in range(8)]
        for _ in range(8):
            done = self.put_at_once(paths, "replaced", "--replace")
            self.assertEqual([code for code, _ in done], [0] * len(paths), done)
        self.assertIn(self.content("replaced"), [path.read_bytes() for path in paths])
        self.run_terrace("rm", "replaced")

    def test_a_reader_gets_one_whole_object_while_it_is_replaced(self):
        paths = [self.write_pattern("short", TWO_FETCHES),
                 self.write_pattern("long", TWO_FETCHES + 1_000_000)]
        contents = [path.read_bytes() for path in paths]
        self.put_at_once(paths[:1], "moving")
        over = threading.Event()

        def replace():
            while not over.is_set():
                for path in reversed(paths):
                    self.put_at_once([path], "moving", "--replace")
        writer = threading.Thread(target=replace)
        writer.start()
        try:
            whole = 0
            for _ in range(30):
                done = self.run_terrace("get", "moving", "-o", self.root / "out", code=None)
                if done.returncode == 0:
                    self.assertIn((self.root / "out").read_bytes(), contents)
                    whole += 1
                else:  # a writer has erased the old object and not yet put the new one
                    self.assertIn(b"no object", done.stderr)
            self.assertGreater(whole, 0)
        finally:
            over.set()
            writer.join()


if __name__ == "__main__":
    unittest.main()
