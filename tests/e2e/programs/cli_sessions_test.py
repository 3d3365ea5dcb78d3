#!/usr/bin/env python3
"""Goal: the commands read WEKA's sessions as the manual says, however they are saved.
Method: compares each request with a plain reference, on random sessions; no node.

Usage: cli_sessions_test.py DIRECTORY_OF_PROGRAMS"""

import gzip
import json
import pathlib
import random
import subprocess
import sys
import tempfile
import unittest

PROGRAMS = pathlib.Path(sys.argv.pop(1)).resolve()


def ids_of(ids):
    if isinstance(ids, list):
        return ids
    runs = [run.split("-") for run in ids.split(",") if run]
    return [i for run in runs for i in range(int(run[0]), int(run[-1]) + 1)]


def requests_of(agent, start_ms=0, category=0):
    times = [round(1000 * entry["t"]) for entry in agent["requests"]]
    shift, turn = start_ms if times and min(times) < start_ms - 1 else 0, 0
    for ms, entry in zip(times, agent["requests"], strict=True):
        if entry["type"] == "subagent":
            yield from requests_of(entry, shift + ms, 1)
        else:
            turn += 1
            yield (
                shift + ms,
                category,
                turn,
                entry["in"],
                entry["out"],
                id(agent),
                entry["hash_ids"],
            )


def reference(sessions, concurrent=None):
    """Rows of ms, category, turn, input, output, conversation, ids, and the scope of the ids."""
    rows, ends = [], []
    for number, session in enumerate(sessions):
        own = list(requests_of(session))
        times = [row[0] for row in own]
        delay = ends.pop(0) - min(times) if len(ends) == concurrent else 0
        ends = sorted([*ends, max(times) + delay])
        scope = None if session.get("hash_id_scope") == "global" else number
        rows += [(ms + delay, *rest, scope) for ms, *rest in own]
    return sorted(rows, key=lambda row: row[0])


def renumbered(rows):
    """Only the equality of ids and of conversations matters."""
    blocks, agents = {}, {}
    for *fields, agent, ids, scope in rows:
        numbers = [blocks.setdefault((scope, i), len(blocks)) for i in ids_of(ids)]
        yield *fields, agents.setdefault(agent, len(agents)), numbers


def random_entries(draw, start, depth):
    entries, ids, t = [], [1, 2], draw.choice([0, start])
    for _ in range(draw.randint(1, 5)):
        ids = ids + draw.sample(range(3, 99), 2)
        entries.append(
            {
                "t": t,
                "type": draw.choice("ns"),
                "in": 64 * len(ids) + 5,
                "hash_ids": ids,
                "out": draw.randrange(99),
                "more": {"t": [{"requests": None}]},
            }
        )
        t += draw.randrange(40) / 4
        if depth and draw.random() < 0.4:
            entries.append(
                {
                    "t": t,
                    "type": "subagent",
                    "hash_ids": None,
                    "requests": random_entries(draw, t, depth - 1),
                }
            )
    return entries


def lines(sessions, **options):
    return "".join(json.dumps(session, **options) + "\n" for session in sessions)


SCOPES = [{}, {"hash_id_scope": "local", "block_size": 64}, {"hash_id_scope": "global"}] * 4
SESSIONS = [
    {"requests": random_entries(random.Random(seed), 0, 3)} | scope
    for seed, scope in enumerate(SCOPES)
]


class SessionsTest(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory(prefix="terrace-sessions-")
        self.addCleanup(scratch.cleanup)
        self.root = pathlib.Path(scratch.name)

    def write(self, text, name="trace.json"):
        path = self.root / name
        path.write_bytes(gzip.compress(text.encode()) if name.endswith(".gz") else text.encode())
        return path

    def terrace(self, *arguments, ok=True):
        done = subprocess.run(
            [PROGRAMS / "terrace", *map(str, arguments)],
            timeout=300,
            capture_output=True,
            text=True,
            check=False,
        )
        self.assertIn(done.returncode, (0,) if ok else (1, 2), done.stderr)
        return done

    def refusal(self, *arguments):
        return self.terrace("trace", "stats", *arguments, ok=False).stderr

    def expect(self, wanted, path, *options):
        header, *table = self.terrace("trace", "convert", path, "-", *options).stdout.splitlines()
        self.assertEqual(header, "# block_tokens=64")
        rows = [
            (round(1000 * float(t)), *map(int, (category, turn, *tokens)), agent, ids, None)
            for t, category, turn, agent, *tokens, ids in (line.split("\t") for line in table)
        ]
        for ours, theirs in zip(renumbered(rows), renumbered(wanted), strict=True):
            self.assertEqual(ours, theirs)

    def test_every_way_to_save_sessions_in_a_file(self):
        for text in (
            lines(SESSIONS),
            lines(SESSIONS, indent=2, sort_keys=True),
            json.dumps(SESSIONS),
            "\ufeff# Monday\n" + lines(SESSIONS).replace("[{", "[\r\n{"),
        ):
            self.expect(reference(SESSIONS), self.write(text))

    def test_a_folder(self):
        self.write("other", "README.md")
        self.write("other", "._00.json")
        self.assertIn("no .json or .jsonl file", self.refusal(self.root))
        self.write(lines(SESSIONS[8:]), "rest.jsonl.gz")
        for number, session in enumerate(SESSIONS[:8]):
            self.write(json.dumps(session, indent=1), f"{number}.json")
        self.expect(reference(SESSIONS), self.root)

    def test_start_times_and_separate_ids(self):
        path = self.write(lines(SESSIONS))
        self.expect(reference(SESSIONS, 3), path, "--concurrent-sessions", 3)
        self.expect(reference(SESSIONS, 1), path, "--joined", "append")
        local = [session | {"hash_id_scope": "local"} for session in SESSIONS]
        self.expect(reference(local), path, "--separate-ids")
        other = self.write('{"requests": [], "timestamp": 0, "hash_ids": [1]}')
        self.assertIn("has no sessions", self.refusal(other, "--concurrent-sessions", 3))

    def test_a_sub_agent_has_one_clock(self):
        for stated, wanted in (((0, 30), [10, 40]), ((10, 30), [10, 30])):
            agent = {"t": 10, "requests": [{"t": t, "hash_ids": [1]} for t in stated]}
            table = self.terrace(
                "trace", "convert", self.write(lines([{"requests": [agent]}])), "-"
            )
            self.assertEqual(
                [float(row.split()[0]) for row in table.stdout.splitlines()[1:]], wanted
            )

    def test_sim_and_advise(self):
        self.write(lines(SESSIONS))
        ids = [i for row in renumbered(reference(SESSIONS)) for i in row[-1]]
        sim = self.terrace(
            "sim", "--trace", self.root, "--policy", "lru", "--capacity", "100%", "--json"
        )
        self.assertAlmostEqual(
            json.loads(sim.stdout)["policies"][0]["block_hit"],
            100 - 100 * len(set(ids)) / len(ids),
            delta=0.01,
        )
        self.assertIn("start together", sim.stderr)
        advice = self.terrace(
            "advise", "--trace", self.root, "--goal", "9s", "--concurrent-sessions", 2
        )
        self.assertRegex(advice.stdout, r"advice +[\d.]+ [MG]iB")
        self.assertNotIn("start together", advice.stderr)

    def test_a_session_may_exceed_the_limit_of_a_line_but_not_the_memory(self):
        request = {"t": 0, "type": "n", "in": 64, "out": 1, "hash_ids": [1], "stop": "x" * 1000}
        sessions = [{"requests": [request] * 9000}]
        path = self.write(lines(sessions))
        self.expect(reference(sessions), path)
        self.assertIn("raise --sort-memory", self.refusal(path, "--sort-memory", "1MiB"))

    def test_errors_name_the_file_and_the_place(self):
        self.assertIn(
            "no request has hash_ids", self.refusal(self.write('{"requests": [{"t": 0}]}'))
        )
        self.write(lines(SESSIONS))
        for text, says in {
            '{"requests": [{"t": 0}, {"requests": [{}]}]}': r"\[1\].requests\[0\]: t is missing",
            '{"requests": [{"t": -1}]}': 't is "-1"; want',
            '{"requests": [{"t": 1, "in": 1.5}]}': 'in is "1.5"; want',
            '{"requests": [{"t": 1, "hash_ids": [[1]]}]}': "want an array of whole numbers",
            '{"requests": [{"t": 1, "hash_ids": [1e30]}]}': "want an array of whole numbers",
            '{"requests": [{"t": 1, "hash_ids": [1], "type": "subagent"}]}': "move them",
            '{"requests": [7]}': "want a JSON object",
            '{"requests": [{"t": 1': "cut short",
            '{"requests": [], "hash_id_scope": "user"}': "want local or global",
            '{"requests": [{"t": 0}], "block_size": 16}': "64 by line 2 of .*trace.json",
            '{"files": 3}': "keep other JSON apart",
            '{"requests": [' * 10000: "nested more than 32 deep",
        }.items():
            self.write(lines(SESSIONS[:1]) + "\n" + text, "wrong.json")
            self.assertRegex(self.refusal(self.root), f"wrong.json:3: session 2: .*{says}")
        self.write("", "wrong.json")
        self.assertRegex(self.refusal(self.root), "wrong.json.*empty")


if __name__ == "__main__":
    unittest.main()
