"""Goal: `terrace doctor --hardware` verifies each path, reports what is off, and fails for wrong
bytes. Method: the real command over the stand-in driver, whose speeds mean nothing. Where the host
has an RDMA card, the paths over RDMA must work too."""

import json
import os
import pathlib
import subprocess
import sys
import tempfile
import unittest

PROGRAMS = pathlib.Path(sys.argv[1]).resolve()
HAS_RDMA = any(pathlib.Path("/sys/class/infiniband").glob("*"))
KERNELS = ("copy kernel", "checksum kernel", "decode kernel", "document kernels")
PATHS = ("DRAM views", "coded blocks", "HBM views", "TCP")
RDMA_PATHS = ("RDMA to the host", "RDMA to the GPU")


class DoctorHardware(unittest.TestCase):
    def setUp(self):
        scratch = tempfile.TemporaryDirectory()
        self.addCleanup(scratch.cleanup)
        self.folder = pathlib.Path(scratch.name)

    def doctor(self, settings, *options):
        """Returns the exit code and the printed object."""
        driver = {
            "LD_LIBRARY_PATH": str(PROGRAMS.parent / "stand-in"),
            "TERRACE_STAND_IN": settings,
        }
        command = [PROGRAMS / "terrace", "--json", "doctor", *options]
        ended = subprocess.run(
            command, env=os.environ | driver, cwd=self.folder, capture_output=True, check=False
        )
        return ended.returncode, json.loads(ended.stdout)

    def test_verifies_and_measures_each_path_and_writes_a_report(self):
        _, printed = self.doctor("gpu=H100", "--hardware", "--bytes", "1MiB")
        self.assertEqual(json.loads((self.folder / "terrace-hardware.json").read_text()), printed)
        checks = {check["check"]: check for check in printed["checks"]}
        figures = {figure["check"]: figure for figure in printed["figures"]}
        for name in KERNELS:
            self.assertEqual(checks[name]["verdict"], "ok", checks[name])
        for name in PATHS + (RDMA_PATHS if HAS_RDMA else ()):
            self.assertIn("right bytes; load", checks[name]["found"], checks[name])
            self.assertGreater(figures[name]["load_ceiling_gb_per_s"], 0)
        for name in () if HAS_RDMA else RDMA_PATHS:
            self.assertIn("no RDMA card", checks[name]["found"])
        for processors in (8, 16, 132):
            self.assertGreater(
                figures[f"copy_processors={processors}"]["product_beside_copy_ms"], 0
            )

    def test_names_a_fallback_and_fails_for_wrong_bytes(self):
        options = ("--hardware", "--bytes", "1MiB", "--report", "b300.json")
        code, printed = self.doctor("gpu=B300,flips=1", *options)
        checks = {check["check"]: check for check in printed["checks"]}
        self.assertEqual((code, checks["checksum kernel"]["verdict"]), (1, "fail"))
        self.assertIn("cannot pin read-only memory", checks["DRAM views"]["advice"])
        self.assertIn("right bytes; load", checks["HBM views"]["found"])
        self.assertTrue((self.folder / "b300.json").exists())

    def test_a_load_of_many_parts_stays_within_the_quota_of_views(self):
        """Without kernels, because the stand-in would take minutes for them."""
        _, printed = self.doctor("no_kernels=1", "--hardware", "--bytes", "96MiB")
        checks = {check["check"]: check for check in printed["checks"]}
        for name in ("DRAM views", "HBM views", "TCP"):
            self.assertIn("right bytes; load", checks[name]["found"], checks[name])

    def test_plain_doctor_lists_each_gpu_with_its_fallbacks(self):
        _, printed = self.doctor("gpu=B300")
        last = [check for check in printed["checks"] if check["check"] == "gpu 7"]
        self.assertEqual([check["verdict"] for check in last], ["ok", "warn"])
        self.assertIn("cannot pin read-only memory", last[1]["advice"])
        self.assertEqual(list(self.folder.iterdir()), [])

    def test_refuses_at_once_what_cannot_work(self):
        code, printed = self.doctor("gpu=H100", "--hardware", "--gpu", "8")
        self.assertEqual((code, printed["checks"][-1]["check"]), (1, "hardware"))
        for options in (("--bytes", "1KiB"), ("--bytes", "513MiB"), ("--report", "no/folder.json")):
            code, printed = self.doctor("gpu=H100", "--hardware", *options)
            self.assertEqual(code, 2)
            self.assertIn(options[0], printed["error"]["message"])


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1] + sys.argv[2:])
