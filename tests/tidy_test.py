#!/usr/bin/env python3
"""Checks that tidy.py reports each rule that is broken in a scratch tree."""
import pathlib
import subprocess
import sys
import tempfile

CASES = {
    "storage/a.cc": ("// a\n#include \"transport/transport.h\"\n", "storage may not include transport"),
    "client/b.cc": ("// b\n#include \"server/node/node.h\"\n", "client may not include server"),
    "server/controller/c.cc": ("// c\n#include \"server/node/node.h\"\n", "server/controller/ may not include"),
    "base/c.cc": ("// c\n#include <rocksdb/db.h>\n", "rocksdb/ belongs in"),
    "base/d.cc": ("// d\nint x = rand();\n", "banned; use terrace::Prng"),
    "tests/e.cc": ("// e\nint x = ::gettid();\n", "glibc 2.28 has no gettid()"),
    "base/f.cc": ("// f\nvoid f() {\n" + "  g();\n" * 80 + "}\n", "function of 82 lines"),
    "base/g_test.cc": ("// g\n", "in no CMakeLists.txt"),
    "base/h.h": ("// h\n", "no #pragma once"),
    "base/i.cc": ("// i" + "i" * 120 + "\n", "longer than 100 columns"),
    "base/j.cc": ("// See base/gone.h.\n", "there is no base/gone.h"),
    "docs/design/k.md": ("In `storage/gone_test`.\n", "there is no storage/gone_test"),
    "docs/l.md": ("Run `pip install -U 'terrace[semantic]'`.\n", "installs another project"),
    "tests/n.cc": ("// n\nTEST(A, b) {\n  SystemClock c;\n  const Nanos took = c.now() - begin;\n"
                   "  EXPECT_GT(seconds(1),\n    2 * took);\n}\n", "n.cc:5: limits a measured time"),
    "tests/o.cc": ("// o\nTEST(A, timed_a) {\n}\nvoid check() {\n  ASSERT_TRUE(done.elapsed < limit);\n}\n",
                   "o.cc:5: limits a measured time"),
    "tests/p.cc": ("// p\nvoid f(SystemClock clock) {\n  EXPECT_LE(clock.now(), begin + kMost);\n}\n",
                   "p.cc:3: limits a measured time"),
    "python/tests/q.py": ("def run():\n    return time.perf_counter() - began\n"
                          "def test_q():\n    times.append(run())\n    assert 0 < max(times) < 2\n",
                          "q.py:5: limits a measured time"),
    "tests/r.py": ("def test_r(self):\n    self.assertGreater(2, monotonic() - began)\n",
                   "r.py:2: limits a measured time"),
    "tests/s.cc": ("// s\nvoid f(SystemClock clock) {\n  const Nanos end{clock.now()};\n  const auto took =\n"
                   "      end - begin;\n  EXPECT_LT(took, kMost);\n}\n", "s.cc:6: limits a measured time"),
    "tests/t.cc": ("// t\nNanos since(Nanos t) {\n  return SystemClock().now() - t;\n}\nvoid f() {\n"
                   "  EXPECT_LT(since(begin), kMost);\n}\n", "t.cc:6: limits a measured time"),
    "tests/u.cc": ("// u\nvoid f(SystemClock clock) {\n  ASSERT_LT(clock.now(), limit);\n}\n",
                   "u.cc:3: limits a measured time"),
    "tests/v.py": ("def test_v(self):\n    end = time.time()\n    said, took = f(), end - began\n"
                   "    self.assertTrue(took < 2)\n", "v.py:4: limits a measured time"),
    "tests/w.py": ("def test_w():\n    assert time.monotonic() < deadline\n", "w.py:2: limits a measured time"),
    "python/m.py": ('advice = "pip install terrace, or"\n', "installs another project"),
}
# Several files that break a rule together: {name: text}, and the expected report.
TOGETHER = [
    ({"base/x/a.h": "// a\n#pragma once\n#include \"base/y/b.h\"\n",
      "base/y/b.h": "// b\n#pragma once\n#include \"base/x/c.h\"\n",
      "base/x/c.h": "// c\n#pragma once\n"}, "a cycle"),
    ({f"base/full/f{n}.h": "// f\n#pragma once\n" for n in range(41)}, "41 files; divide it"),
    ({f"{part}/a.h": "// a\n#pragma once\nstruct Twin {};\n" for part in ("base", "client")},
     "base/a.h defines Twin too"),
]

# Limits on time that tidy.py accepts.
ACCEPTED = {
    "tests/CMakeLists.txt": "terrace_test(a/whole_test DEPS x\n  LABELS slow timed)\n",
    "tests/a/whole_test.cc": "// a\nvoid f() { EXPECT_LT(done.elapsed, seconds(1)); }\n",
    "tests/b.cc": "// b\nTEST_F(A,\n       timed_b) {\n  EXPECT_LT(done.elapsed, seconds(1));\n}\n",
    "tests/c.cc": "// c\nvoid f(SystemClock real, ManualClock clock) {\n  while (!f()) {\n"
                  "    ASSERT_LT(real.now(), give_up);\n  }\n"
                  "  EXPECT_GE(real.now() - begin, least);\n  EXPECT_LT(clock.now() - begin, most);\n}\n",
    "python/tests/d.py": "@pytest.mark.timed\ndef test_d():\n    assert time.monotonic() - began < 2\n"
                         "def wait():\n    while not f():\n        assert time.monotonic() - began < 60\n",
    "python/tests/e.py": "pytestmark = pytest.mark.timed\ndef test_e():\n    assert done.elapsed < 2\n",
}


def reported(files, expected):
    """Whether tidy.py reports `expected` for a tree of these files, and fails unless that is "tidy"."""
    tidy = pathlib.Path(__file__).with_name("tidy.py")
    with tempfile.TemporaryDirectory() as scratch:
        for name, text in files.items():
            path = pathlib.Path(scratch) / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        run = subprocess.run([sys.executable, tidy, scratch], capture_output=True, text=True)
    if run.returncode == (expected != "tidy") and expected in run.stdout:
        return True
    print(f"{min(files)}: expected \"{expected}\", got {run.returncode}: {run.stdout}")
    return False


def main():
    cases = [({name: text}, expected) for name, (text, expected) in CASES.items()] + TOGETHER
    cases.append((ACCEPTED, "tidy"))
    failures = sum(not reported(files, expected) for files, expected in cases)
    print(f"{len(cases) - failures} passed, {failures} failed")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
