"""Goal: the PTX of the decode kernel gives the CPU's values, reads each byte once and none outside
the parts' aligned vectors, and is short enough to keep up with the bus. Method: an interpreter runs
one team over K and V of a block. It prints the table of docs/sdk/gpu.md, which explains the model.

Usage: decoder_ptx_test.py FOLDER_OF_THE_PROGRAMS"""

import pathlib
import subprocess
import sys
import unittest

from ptx_warp import Kernel, Warp

PROGRAMS = pathlib.Path(sys.argv[1]).resolve()
KERNEL = Kernel((PROGRAMS.parent / "kernels/engine/decode_planes.ptx").read_text())
PROCESSORS, SCHEDULERS, HERTZ = 16, 4, 1.98e9
GB_PER_S_MIN = {"bfloat16": 50, "float16": 50, "fp8": 40}


class DecoderPtx(unittest.TestCase):
    def decode(self, *sample):
        """Returns the teams of a block, and the bytes, instructions and waits of one plane."""
        printed = subprocess.check_output([PROGRAMS / "decoder_sample", *sample], text=True)
        teams, *lines = printed.splitlines()
        memory, wanted, jobs, size = {}, {}, [], 0
        for kind, address, digits in map(str.split, lines):
            at, data = int(address), bytes.fromhex(digits)
            if kind == "values":
                wanted.update(enumerate(data, at))
                size, data = len(data), b"\xa5" * len(data)
            elif kind == "job":
                wanted.update(enumerate(data[:-4] + bytes(4), at))  # not damaged
                jobs.append(at)
            else:
                data = b"\xee" * (at % 16) + data + b"\xee" * (-(at + len(data)) % 16)
                at -= at % 16
            memory.update(enumerate(data, at))
        wanted = memory | wanted
        warp = Warp(KERNEL, [jobs[0], int(teams) + 1], memory)
        _once_for_each_launch, *phases = warp.run()
        self.assertTrue(memory == wanted, "the kernel's result differs from the CPU's")
        self.assertEqual(max(warp.loads.values()), 1)
        instructions = sum(phase.runs.total() for phase in phases) / len(jobs)
        return int(teams), size, instructions, sum(phase.waits for phase in phases) / len(jobs)

    def expect_speed(self, *sample):
        teams, size, instructions, waits = self.decode(*sample)

        def gb_per_s(cycles, wait_s):
            alone = instructions * cycles / HERTZ
            seconds = max(alone * teams / SCHEDULERS, alone + waits * wait_s)
            return PROCESSORS * teams * size / seconds / 1e9

        print(
            f"{' '.join(sample)}: {instructions:.0f} instructions, {waits:g} waits, "
            f"bound {gb_per_s(1, 1e-6):.0f} GB/s, with stalls {gb_per_s(3, 2e-6):.0f} GB/s"
        )
        self.assertGreaterEqual(gb_per_s(3, 2e-6), GB_PER_S_MIN[sample[0]], sample)

    def test_each_type_and_encoding(self):
        for encoding in ("exact", "hot"):
            for dtype in GB_PER_S_MIN:
                self.expect_speed(dtype, encoding, "1")

    def test_planes_that_are_larger_than_the_rings(self):
        self.expect_speed("bfloat16", "exact", "4")
        self.expect_speed("fp8", "exact", "4")

    def test_marks_and_transposed_planes(self):
        self.expect_speed("bfloat16", "exact", "1", "marks")
        self.expect_speed("bfloat16", "exact", "1", "transposed")


if __name__ == "__main__":
    unittest.main(argv=sys.argv[:1])
