"""`python -m terrace calibrate`, `train` and `quality`. They import torch only when they run."""

from __future__ import annotations

import argparse
import dataclasses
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
from terrace.forms import BITS, BITS_MAX, BITS_MIN, BUDGETS, CALIBRATION_CONTEXTS, MODES, report
from terrace.forms.texts import counted, default_texts, read_texts, windows
from terrace.namespace import DURABILITIES

_TEXTS = """A TEXT is a file or a folder. In a .jsonl file each line is a text: a string, or an
object with "text". The default is prose and code that come with Python."""
CALIBRATE_EXAMPLES = f"""examples:
  python -m terrace calibrate HuggingFaceTB/SmolLM2-135M-Instruct --endpoints 10.0.0.1:7410
  python -m terrace calibrate ./my-model tickets.jsonl --update

{_TEXTS}

exit codes: 0 the basis is stored, 1 the nodes failed, 2 wrong usage, text or model, or a missing
package, 130 interrupted"""
TRAIN_EXAMPLES = f"""examples:
  python -m terrace train HuggingFaceTB/SmolLM2-135M-Instruct smol.safetensors
  python -m terrace train ./my-model my-model.safetensors tickets.jsonl

{_TEXTS}

exit codes: 0 the file is written, 2 wrong usage, text or model, or a missing package, 130
interrupted"""
_MODES = "\n".join(f"  {mode:16} {about}" for mode, about in MODES.items())
QUALITY_EXAMPLES = f"""examples:
  python -m terrace quality HuggingFaceTB/SmolLM2-135M-Instruct --plot quality.png
  python -m terrace quality ./my-model handbook/ --modes fp8,hot --tokens 4096 --json
  python -m terrace quality ./my-model --methods kvzip,snapkv+ada-kv,rocketkv --budgets 25%,10%
  python -m terrace quality ./my-model --methods evict-h2o --generated 896

modes:
{_MODES}

With --methods it measures importance methods beside the modes fp8 and hot. "all" takes hours on a
CPU. docs/importance.md describes them, and a wrong name lists them.

{_TEXTS}

exit codes: 0 measured, 1 the node failed or a lossless mode changed the KV, 2 wrong usage, text or
model, or a missing package, 130 interrupted"""

_PLOT_SUFFIXES = (".png", ".svg", ".pdf")
_DEADLINES = {"find_deadline": 10, "load_deadline": 60, "store_deadline": 60, "node_patience": 10}
_SURVIVES = {
    "memory": "pinned in memory only: calibrate again after a restart of its node",
    "nvme": "pinned, on NVMe: it survives a restart of its node",
    "shared": "pinned, and in the shared tier: it survives the loss of its node",
}
Progress = Callable[[str], None]


def _need(*packages: str) -> None:
    if missing := [name for name in packages if importlib.util.find_spec(name) is None]:
        raise ValueError(f"this needs {' and '.join(missing)}: pip install {' '.join(missing)}")


def _load(options: argparse.Namespace, progress: Progress) -> tuple[Any, Any]:
    """The model and its tokenizer."""
    _need("torch", "transformers")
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
    model, tokenizer = _load(options, progress)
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


def _trained(model: Any, samples: list[list[int]], progress: Progress) -> Any:
    from terrace.engines.transformers.checks import checked_decoder
    from terrace.engines.transformers.importance.training import train

    return train(checked_decoder(model), counted(samples, "sample", progress), progress=progress)


def _train(options: argparse.Namespace, progress: Progress) -> int:
    file = options.file
    if file.suffix != ".safetensors" or not file.parent.is_dir() or file.exists():
        raise ValueError(f"{file}: name a new .safetensors file in a folder that exists")
    texts = read_texts(options.texts) or default_texts("calibration")
    model, tokenizer = _load(options, progress)
    samples = windows(tokenizer, texts, options.tokens, options.contexts)
    _trained(model, samples, progress).save(file)
    result = {"file": str(file), "bytes": file.stat().st_size, "tokens": sum(map(len, samples))}
    line = "{file}: {bytes} bytes, from {tokens} tokens"
    print(json.dumps(result) if options.json else line.format(**result))
    return 0


def _method_names(options: argparse.Namespace) -> list[str]:
    if not options.methods:
        return []
    _need("torch", "transformers")
    from terrace.engines.transformers.importance import catalog

    names = list(catalog.NAMES) if options.methods == "all" else options.methods.split(",")
    return ["+".join(catalog.parts_of(name)) for name in names]


def _method_rows(
    options: argparse.Namespace, names: list[str], model: Any, tokenizer: Any, progress: Progress
) -> list[report.MethodRow]:
    from terrace.engines.transformers.importance import catalog
    from terrace.forms import method_quality, tasks

    trained, texts = options.trained, read_texts(options.texts)
    if trained is None and any(map(catalog.needs_training, names)):
        calibration = read_texts(options.calibration) or default_texts("calibration")
        samples = windows(tokenizer, calibration, options.tokens, CALIBRATION_CONTEXTS)
        trained = _trained(model, samples, progress)
    planted = tasks.plant_all(tokenizer, texts, options.tokens, options.contexts, options.seed)
    rows: list[report.MethodRow] = method_quality.measure_methods(
        model, tokenizer, planted, {name: catalog.method_of(name, trained) for name in names},
        options.budgets, generated=options.generated, step=options.step, progress=progress,
    )  # fmt: skip
    return rows


def _quality(options: argparse.Namespace, progress: Progress) -> int:
    if options.plot:
        if options.plot.suffix.lower() not in _PLOT_SUFFIXES or not options.plot.parent.is_dir():
            kinds = ", ".join(_PLOT_SUFFIXES)
            raise ValueError(
                f"{options.plot}: a plot needs a folder that exists, and one of {kinds}"
            )
        _need("matplotlib")
    texts, calibration = read_texts(options.texts), read_texts(options.calibration)
    names = _method_names(options)
    modes = options.modes or (["fp8", "hot"] if names else list(MODES))
    model, tokenizer = _load(options, progress)
    from terrace.forms.quality import measure

    result = measure(
        model, tokenizer, texts, modes=modes, contexts=options.contexts,
        tokens=options.tokens, seed=options.seed, calibration=calibration, bits=options.bits,
        progress=progress,
    )  # fmt: skip
    if result.contexts < options.contexts:
        progress(f"the texts fill only {result.contexts} of {options.contexts} contexts")
    fields, text = dataclasses.asdict(result), report.table(result)
    if names:
        rows = _method_rows(options, names, model, tokenizer, progress)
        fields["methods"] = [dataclasses.asdict(row) for row in rows]
        text = report.methods_table(result, rows)
    print(json.dumps(fields) if options.json else text)
    if options.plot:
        report.plot(result, options.plot)
    for mode in result.faults:
        progress(f"{mode} must give back every bit, and did not")
    return 1 if result.faults else 0


def _run(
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


def _count(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text!r} is not a whole number from 1")
    return int(text)


def _modes(text: str) -> list[str]:
    modes = [mode.strip() for mode in text.split(",")]
    if not set(modes) <= MODES.keys():
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of {', '.join(MODES)}")
    return modes


def _budgets(text: str) -> list[float]:
    try:
        parts = [part.strip() for part in text.split(",")]
        budgets = [float(p.removesuffix("%")) / (100 if p.endswith("%") else 1) for p in parts]
    except ValueError:
        budgets = [0]
    if not all(0 < budget <= 1 for budget in budgets):
        raise argparse.ArgumentTypeError(f"{text!r} is not a list of shares such as 0.5,25%")
    return budgets


def _add_shared(
    parser: argparse.ArgumentParser, contexts: int, *dtypes: str, file: str = ""
) -> None:
    add, default = parser.add_argument, "default: %(default)s"
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    add("model", metavar="MODEL", help="a folder, or a name on the model hub")
    if file:
        add("file", metavar="FILE", type=pathlib.Path, help=file)
    add("texts", metavar="TEXT", type=pathlib.Path, nargs="*", default=[], help="see below")
    add("--contexts", type=_count, default=contexts, metavar="N", help=f"at most; {default}")
    add("--tokens", type=_count, default=1024, metavar="N", help=f"of a context; {default}")
    add("--dtype", choices=dtypes, default=dtypes[0], help=f"of the model; {default}")
    add("--device", default="cpu", help=f"of the model, such as cuda; {default}")
    add("--json", action="store_true", help="print the result as JSON")


def add_commands(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    bits = f"for each value of the small form, {BITS_MIN} to {BITS_MAX}; default: {BITS}"
    parser = commands.add_parser(
        "calibrate",
        help="make the basis that the small form of a model needs",
        description="Makes the next version of a model's basis, and stores it pinned on the nodes.",
        epilog=CALIBRATE_EXAMPLES,
    )
    _add_shared(parser, CALIBRATION_CONTEXTS, "auto", "bfloat16", "float16", "float32")
    add = parser.add_argument
    add(
        "--endpoints",
        default=os.environ.get("TERRACE_ENDPOINTS"),
        help="default: TERRACE_ENDPOINTS",
    )
    add("--namespace", default="", help="the engine's option of this name")
    add("--update", action="store_true", help="start from the newest version, by Oja's rule")
    add("--bits", type=float, help=f"{bits}, or those of the updated version")
    add("--durability", choices=DURABILITIES, help="default: nvme if the node has it, else memory")
    add("--keep", type=_count, default=2, metavar="N", help="erase all but N versions; default: 2")
    parser.set_defaults(run=functools.partial(_run, "calibrate", _calibrate))

    parser = commands.add_parser(
        "train",
        help="train what the importance methods lexico, sparsecache and attention-predictor need",
        description="Trains two dictionaries and a predictor of attention for a model.",
        epilog=TRAIN_EXAMPLES,
    )
    dtypes = ("auto", "bfloat16", "float16", "float32")
    _add_shared(parser, CALIBRATION_CONTEXTS, *dtypes, file="gets the result; .safetensors")
    parser.set_defaults(run=functools.partial(_run, "train", _train))

    parser = commands.add_parser(
        "quality",
        help="measure the size and the quality of stored forms of KV and of importance methods",
        description="Compares each stored form with exact KV. Starts a node of its own.",
        epilog=QUALITY_EXAMPLES,
    )
    _add_shared(parser, 6, "bfloat16", "float16")
    add = parser.add_argument
    add("--modes", type=_modes, metavar="A,B", help="default: all")
    add("--methods", metavar="A,B", help='importance methods, or "all"; default: none')
    add("--budgets", type=_budgets, default=BUDGETS, metavar="A,B",
        help=f"shares of the KV; default: {','.join(map(str, BUDGETS))}")  # fmt: skip
    add("--trained", type=pathlib.Path, metavar="FILE", help="from `train`; default: train now")
    add("--generated", type=_count, default=0, metavar="N",
        help="the last N tokens of a context come as a long generation")  # fmt: skip
    add("--step", type=_count, default=1, metavar="N", help="of these in one pass; default: 1")
    add("--seed", type=int, default=0, help="of the planted facts; default: 0")
    add("--bits", type=float, default=BITS, help=bits)
    add("--calibration", type=pathlib.Path, action="append", default=[], metavar="TEXT",
        help="for the small form's basis and for training; may be repeated")  # fmt: skip
    add("--plot", type=pathlib.Path, metavar="FILE", help="also draw it; needs matplotlib")
    parser.set_defaults(run=functools.partial(_run, "quality", _quality))
