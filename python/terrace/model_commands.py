"""`python -m terrace calibrate` and `train`. They import torch only when they run."""

from __future__ import annotations

import argparse
import functools
import importlib.util
import json
import os
import pathlib
import sys
import time
from collections.abc import Callable
from typing import Any

from terrace.errors import Error
from terrace.forms import BITS, BITS_MAX, BITS_MIN, CALIBRATION_CONTEXTS
from terrace.forms.texts import counted, default_texts, read_texts, windows
from terrace.namespace import DURABILITIES

BITS_HELP = f"bits per value of PCA compression, {BITS_MIN} to {BITS_MAX}; default: {BITS}"
TEXTS_HELP = """A TEXT is a file or a folder. In a .jsonl file each line is a text: a string, or an
object with "text". The default is prose and code that come with Python."""
CALIBRATE_EXAMPLES = f"""examples:
  python -m terrace calibrate HuggingFaceTB/SmolLM2-135M-Instruct --endpoints 10.0.0.1:7410
  python -m terrace calibrate ./my-model tickets.jsonl --update

{TEXTS_HELP}

exit codes: 0 the basis is stored, 1 the nodes failed, 2 wrong usage, text or model, or a missing
package, 130 interrupted"""
TRAIN_EXAMPLES = f"""examples:
  python -m terrace train HuggingFaceTB/SmolLM2-135M-Instruct smol.safetensors
  python -m terrace train ./my-model my-model.safetensors tickets.jsonl

{TEXTS_HELP}

exit codes: 0 the file is written, 2 wrong usage, text or model, or a missing package, 130
interrupted"""
_DEADLINES = {"find_deadline": 10, "load_deadline": 60, "store_deadline": 60, "node_patience": 10}
_SURVIVES = {
    "memory": "pinned in memory only: calibrate again after a restart of its node",
    "nvme": "pinned, on NVMe: it survives a restart of its node",
    "shared": "pinned, and in the shared tier: it survives the loss of its node",
}
Progress = Callable[[str], None]


def need(*packages: str) -> None:
    if missing := [name for name in packages if importlib.util.find_spec(name) is None]:
        raise ValueError(f"this needs {' and '.join(missing)}: pip install {' '.join(missing)}")


def load_model(options: argparse.Namespace, progress: Progress) -> tuple[Any, Any]:
    """The model and its tokenizer."""
    need("torch", "transformers")
    progress(f"loading {options.model}")
    import transformers

    transformers.logging.disable_progress_bar()
    try:
        tokenizer = transformers.AutoTokenizer.from_pretrained(options.model)
        model = transformers.AutoModelForCausalLM.from_pretrained(
            options.model, dtype=options.dtype
        )
        return model.to(options.device), tokenizer
    except (OSError, ValueError, RuntimeError, AssertionError) as error:  # the last: no CUDA
        raise ValueError(f"cannot load {options.model} on {options.device}: {error}") from error


def _calibrate(options: argparse.Namespace, progress: Progress) -> int:
    if not options.endpoints:
        raise ValueError("name the nodes with --endpoints or TERRACE_ENDPOINTS")
    if options.update and not options.texts:
        raise ValueError("--update needs new texts")
    texts = read_texts(options.texts) or default_texts("calibration")
    model, tokenizer = load_model(options, progress)
    from terrace.engines.transformers import DocumentModel

    samples = windows(tokenizer, texts, options.tokens, options.contexts)
    settings: dict[str, Any] = {"endpoints": options.endpoints, "namespace": options.namespace}
    with DocumentModel(model, form="small", **settings, **_DEADLINES) as engine:
        version = engine.calibrate(
            counted(samples, "context", progress), update=options.update, bits=options.bits,
            durability=options.durability, keep=options.keep,
        )  # fmt: skip
    result = {
        "version": version.number,
        "digest": version.basis.digest.hex(),
        "bytes": len(version.basis.data),
        "bits": version.basis.bits,
        "tokens": sum(map(len, samples)),
        "durability": version.durability,
    }
    line = "version {version} of the basis, {digest:.16}: {bits} bits a value, from {tokens} tokens"
    where = f"{len(version.basis.data) / 1e6:.1f} MB, {_SURVIVES[version.durability]}"
    print(json.dumps(result) if options.json else f"{line.format(**result)}\n{where}")
    return 0


def train_on(model: Any, samples: list[list[int]], progress: Progress) -> Any:
    from terrace.engines.transformers.checks import checked_decoder
    from terrace.engines.transformers.importance.training import train

    return train(checked_decoder(model), counted(samples, "sample", progress), progress=progress)


def _train(options: argparse.Namespace, progress: Progress) -> int:
    file = options.file
    if file.suffix != ".safetensors" or not file.parent.is_dir() or file.exists():
        raise ValueError(f"{file}: name a new .safetensors file in a folder that exists")
    texts = read_texts(options.texts) or default_texts("calibration")
    model, tokenizer = load_model(options, progress)
    samples = windows(tokenizer, texts, options.tokens, options.contexts)
    train_on(model, samples, progress).save(file)
    result = {"file": str(file), "bytes": file.stat().st_size, "tokens": sum(map(len, samples))}
    line = "{file}: {bytes} bytes, from {tokens} tokens"
    print(json.dumps(result) if options.json else line.format(**result))
    return 0


def run_command(
    name: str, command: Callable[[argparse.Namespace, Progress], int], options: argparse.Namespace
) -> int:
    began = time.monotonic()

    def progress(line: str) -> None:
        print(f"{time.monotonic() - began:4.0f} s  {line}", file=sys.stderr, flush=True)

    try:
        return command(options, progress)
    except KeyboardInterrupt:
        return 130
    except (Error, RuntimeError, ValueError, OSError) as error:
        print(f"terrace {name}: {error}", file=sys.stderr)
        return 1 if isinstance(error, (Error, RuntimeError, TimeoutError)) else 2


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1")
    return int(text)


def add_model_options(
    parser: argparse.ArgumentParser, contexts: int, *dtypes: str, file: str = ""
) -> None:
    add, default = parser.add_argument, "default: %(default)s"
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    add("model", metavar="MODEL", help="a folder, or a name on the model hub")
    if file:
        add("file", metavar="FILE", type=pathlib.Path, help=file)
    add("texts", metavar="TEXT", type=pathlib.Path, nargs="*", default=[], help="texts to use")
    add("--contexts", type=positive, default=contexts, metavar="N",
        help=f"the most contexts to take from the texts; {default}")  # fmt: skip
    add("--tokens", type=positive, default=1024, metavar="N", help=f"tokens per context; {default}")
    add("--dtype", choices=dtypes, default=dtypes[0], help=f"the model's data type; {default}")
    add("--device", default="cpu", help=f"the model's device, such as cuda; {default}")
    add("--json", action="store_true", help="print the result as JSON")


def add_commands(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = commands.add_parser(
        "calibrate",
        help="make the basis that PCA compression needs for a model",
        description="Makes the next version of a model's basis, and stores it pinned on the nodes.",
        epilog=CALIBRATE_EXAMPLES,
    )
    add_model_options(parser, CALIBRATION_CONTEXTS, "auto", "bfloat16", "float16", "float32")
    add = parser.add_argument
    add(
        "--endpoints",
        default=os.environ.get("TERRACE_ENDPOINTS"),
        help="the nodes; default: TERRACE_ENDPOINTS",
    )
    add("--namespace", default="", help="the engine's option of this name")
    add("--update", action="store_true", help="start from the newest version, by Oja's rule")
    add("--bits", type=float, help=f"{BITS_HELP}, or those of the updated version")
    add("--durability", choices=DURABILITIES,
        help="the basis's durability; default: nvme if the node has it, else memory")  # fmt: skip
    add(
        "--keep", type=positive, default=2, metavar="N", help="erase all but N versions; default: 2"
    )
    parser.set_defaults(run=functools.partial(run_command, "calibrate", _calibrate))

    parser = commands.add_parser(
        "train",
        help="train the token selection methods lexico, sparsecache and attention-predictor",
        description="Trains two dictionaries and a predictor of attention for a model.",
        epilog=TRAIN_EXAMPLES,
    )
    dtypes = ("auto", "bfloat16", "float16", "float32")
    add_model_options(parser, CALIBRATION_CONTEXTS, *dtypes, file="the new .safetensors file")
    parser.set_defaults(run=functools.partial(run_command, "train", _train))
