#!/usr/bin/env python3
"""Goal: a driver for CUDA 12 can load each GPU kernel of the client library.
Method: a driver compiles PTX with the assembler of its release. So the PTX in the library goes
through the assemblers of CUDA 12.0 and of 12.8, which is the first one for Blackwell.

Usage: wheel_kernels.py LIBRARY FOLDER; pip installs the assemblers into the folder."""

import os
import pathlib
import re
import subprocess
import sys
import tempfile

GPUS = {"12.0.76": (75, 80, 86, 89, 90), "12.8.93": (100, 120)}
KERNELS = ("terrace_copy_pieces", "terrace_decode_planes", "terrace_checksum_pieces")
IMAGES = 4  # the last has the kernels for documents


def assembler(release, folder):
    program = folder / release / "nvidia/cuda_nvcc/bin/ptxas"
    if not program.exists():
        pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
        package = f"nvidia-cuda-nvcc-cu12=={release}"
        subprocess.run([*pip, "--target", folder / release, package], check=True)
    return program


def main():
    library, folder = map(pathlib.Path, sys.argv[1:])
    images = re.findall(rb"\n\.version 7\.1\n[^\0]*", library.read_bytes())
    assert len(images) == IMAGES, f"{library} has {len(images)} images of kernels"
    for name in KERNELS:
        assert any(f".entry {name}(".encode() in image for image in images), f"no {name}"
    for image in images:
        with tempfile.NamedTemporaryFile(suffix=".ptx", buffering=0) as file:
            file.write(image)
            for release, gpus in GPUS.items():
                for gpu in gpus:
                    options = ["--warning-as-error", f"-arch=sm_{gpu}", "-o", os.devnull]
                    subprocess.run([assembler(release, folder), *options, file.name], check=True)
    print(f"{len(images)} images assemble for {sum(map(len, GPUS.values()))} kinds of GPU")


if __name__ == "__main__":
    main()
