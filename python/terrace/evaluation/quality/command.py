"""`python -m terrace quality`. It imports torch only when it runs."""

from __future__ import annotations

import argparse
import contextlib
import dataclasses
import functools
import json
import pathlib
from typing import TYPE_CHECKING, Any

from terrace.evaluation.quality import BUDGETS, MODES, report
from terrace.forms import BITS, CALIBRATION_CONTEXTS
from terrace.forms.texts import default_texts, read_texts, windows
from terrace.model_commands import (
    BITS_HELP,
    TEXTS_HELP,
    Progress,
    add_model_options,
    load_model,
    need,
    positive,
    run_command,
    train_on,
)

if TYPE_CHECKING:
    from terrace.evaluation.quality.methods import MethodMeter

_MODES = "\n".join(f"  {mode:16} {about}" for mode, about in MODES.items())
QUALITY_EXAMPLES = f"""examples:
  python -m terrace quality HuggingFaceTB/SmolLM2-135M-Instruct --plot quality.png
  python -m terrace quality ./my-model handbook/ --modes fp8,hot --tokens 4096 --json
  python -m terrace quality ./my-model --methods kvzip,snapkv+ada-kv,rocketkv --budgets 25%,10%
  python -m terrace quality ./my-model --methods evict-h2o --generated 896

modes:
{_MODES}

With --methods it measures token selection beside the modes fp8 and hot. "all" takes hours on a
CPU. docs/reference/selection-methods.md describes them, and a wrong name lists them.

{TEXTS_HELP}

exit codes: 0 measured, 1 the node failed or a lossless mode changed the KV, 2 wrong usage, text or
model, or a missing package, 130 interrupted"""

_PLOT_SUFFIXES = (".png", ".svg", ".pdf")


def _method_names(options: argparse.Namespace) -> list[str]:
    if not options.methods:
        return []
    need("torch", "transformers")
    from terrace.engines.transformers.importance import catalog

    names = list(catalog.NAMES) if options.methods == "all" else options.methods.split(",")
    return ["+".join(catalog.parts_of(name)) for name in names]


def _method_meter(
    options: argparse.Namespace, names: list[str], model: Any, tokenizer: Any, progress: Progress
) -> MethodMeter:
    from terrace.engines.transformers.importance import catalog
    from terrace.evaluation.quality.methods import MethodMeter

    trained = options.trained
    if trained is None and any(map(catalog.needs_training, names)):
        calibration = read_texts(options.calibration) or default_texts("calibration")
        samples = windows(tokenizer, calibration, options.tokens, CALIBRATION_CONTEXTS)
        trained = train_on(model, samples, progress)
    return MethodMeter(
        model, tokenizer, {name: catalog.method_of(name, trained) for name in names},
        options.budgets, tokens=options.tokens, generated=options.generated, step=options.step,
        progress=progress,
    )  # fmt: skip


def _quality(options: argparse.Namespace, progress: Progress) -> int:
    if options.plot:
        if options.plot.suffix.lower() not in _PLOT_SUFFIXES or not options.plot.parent.is_dir():
            kinds = ", ".join(_PLOT_SUFFIXES)
            raise ValueError(
                f"{options.plot}: a plot needs a folder that exists, and one of {kinds}"
            )
        need("matplotlib")
    texts, calibration = read_texts(options.texts), read_texts(options.calibration)
    names = _method_names(options)
    modes = options.modes or (["fp8", "hot"] if names else list(MODES))
    model, tokenizer = load_model(options, progress)
    from terrace.evaluation.quality.forms import measure
    from terrace.evaluation.quality.upcast import Upcast

    with Upcast() if options.upcast else contextlib.nullcontext():
        meter = _method_meter(options, names, model, tokenizer, progress) if names else None
        result = measure(
            model, tokenizer, texts, modes=modes, contexts=options.contexts,
            tokens=options.tokens, seed=options.seed, calibration=calibration, bits=options.bits,
            progress=progress, then=meter.add if meter else lambda _: None,
        )  # fmt: skip
    if result.contexts < options.contexts:
        progress(f"the texts fill only {result.contexts} of {options.contexts} contexts")
    fields, text = dataclasses.asdict(result), report.table(result)
    if meter:
        rows = meter.rows()
        fields["methods"] = [dataclasses.asdict(row) for row in rows]
        text = report.methods_table(result, rows)
    print(json.dumps(fields) if options.json else text)
    if options.plot:
        report.plot(result, options.plot)
    for mode in result.faults:
        progress(f"{mode} must give back every bit, and did not")
    return 1 if result.faults else 0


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


def add_command(commands: argparse._SubParsersAction[argparse.ArgumentParser]) -> None:
    parser = commands.add_parser(
        "quality",
        help="measure the size and the quality of encodings and of token selection methods",
        description="Compares each encoding with exact KV. Starts a node of its own.",
        epilog=QUALITY_EXAMPLES,
    )
    add_model_options(parser, 6, "bfloat16", "float16")
    add = parser.add_argument
    add("--modes", type=_modes, metavar="A,B", help="the encodings to measure; default: all")
    add("--methods", metavar="A,B", help='token selection methods, or "all"; default: none')
    add("--budgets", type=_budgets, default=BUDGETS, metavar="A,B",
        help=f"shares of the KV; default: {','.join(map(str, BUDGETS))}")  # fmt: skip
    add("--trained", type=pathlib.Path, metavar="FILE",
        help="the file that `train` wrote; default: train now")  # fmt: skip
    add("--generated", type=positive, default=0, metavar="N",
        help="the last N tokens of a context come as a long generation")  # fmt: skip
    add("--step", type=positive, default=1, metavar="N",
        help="generated tokens in one forward pass; default: 1")  # fmt: skip
    add("--seed", type=int, default=0, help="seed of the planted facts; default: 0")
    add("--bits", type=float, default=BITS, help=BITS_HELP)
    add("--calibration", type=pathlib.Path, action="append", default=[], metavar="TEXT",
        help="a text for the PCA basis and for training; may be repeated")  # fmt: skip
    add("--upcast", action="store_true",
        help="multiply in float32: faster on a CPU without 16-bit instructions")  # fmt: skip
    add("--plot", type=pathlib.Path, metavar="FILE", help="also draw a chart; needs matplotlib")
    parser.set_defaults(run=functools.partial(run_command, "quality", _quality))
