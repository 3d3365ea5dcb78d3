#!/usr/bin/env python3
"""Measures hot and cold parts of an fp8 KV cache on a trained model, through a real node.

$(tools/engine-environment) python/benchmarks/fp8_parts.py [--model NAME]

Exit codes: 0 done; 1 a target was missed, or the run failed."""

from __future__ import annotations

import argparse
import statistics
import sys

import torch
import transformers
from vllm_rig import LocalNode, Targets

# isort: split
# The import above finds the package.
from terrace.engines.transformers.cache import cache_of, kv_of
from terrace.engines.transformers.decoder import Decoder
from terrace.engines.transformers.small_store import EXACT_FIRST, EXACT_LAST
from terrace.evaluation.quality import tasks
from terrace.evaluation.quality.round_trips import Paged
from terrace.forms.texts import counted


def one_context(decoder: Decoder, paged: Paged, task: tasks.Task) -> dict[str, float]:
    """KL is against KV without any quantization. The errors are against the stored fp8."""
    kv = kv_of(decoder, task.context)
    kv[:, 0] = decoder.rope(0, len(task.context))(kv[:, 0])
    fp8 = kv.clamp(-448, 448).to(torch.float8_e4m3fn)
    exact, hot = (paged.round_trip(fp8, form) for form in ("exact", "hot"))
    assert torch.equal(exact.kv.view(torch.uint8), fp8.view(torch.uint8))
    figures = {"exact bits": exact.bits, "hot bits": hot.bits, "with ends": hot.bits_with_ends}
    right = tasks.predict(decoder.model, task, cache_of(kv))
    for name, each in (("fp8", fp8), ("hot", hot.kv)):
        grade = tasks.grade(task, tasks.predict(decoder.model, task, cache_of(each.float())), right)
        figures |= {f"{name} KL": grade.kl, f"{name} right of 8": grade.right}
    got, stored = (each.float()[:, :, EXACT_FIRST:-EXACT_LAST] for each in (hot.kv, fp8))
    for plane, name in enumerate(("K error", "V error")):
        figures[name] = float((got - stored)[:, plane].norm() / stored[:, plane].norm())
    return figures


def measure(name: str, contexts: int, tokens: int) -> dict[str, float]:
    """The means over the contexts. Many CPUs compute bfloat16 far more slowly than float32."""
    decoder = Decoder(transformers.AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32))
    planted = tasks.plant_all(
        transformers.AutoTokenizer.from_pretrained(name), (), tokens, contexts, 0
    )
    with LocalNode("--dram-bytes", "1GiB") as node, torch.inference_mode():
        paged = Paged(node.endpoint, decoder.shape, fp8=True)
        with paged.client:
            rows = [
                one_context(decoder, paged, task) for task in counted(planted, "context", print)
            ]
    return {name: statistics.fmean(row[name] for row in rows) for name in rows[0]}


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-360M-Instruct")
    parser.add_argument("--contexts", type=int, default=6)
    parser.add_argument("--tokens", type=int, default=1024)
    options = parser.parse_args()
    means = measure(options.model, options.contexts, options.tokens)
    print(", ".join(f"{name} {mean:.3g}" for name, mean in means.items()))
    targets, lost = Targets(), means["fp8 right of 8"] - means["hot right of 8"]
    targets.check("hot: times smaller, with its exact ends", 8 / means["with ends"], least=1.25)
    targets.check("hot: KL, of that of fp8", means["hot KL"] / means["fp8 KL"], most=1.1)
    targets.check("hot: fewer right answers", max(0, lost * options.contexts), most=3)
    targets.check("hot: relative RMS error of K", means["K error"], most=0.025)
    targets.check("hot: relative RMS error of V", means["V error"], most=0.14)
    return int(targets.missed > 0)


if __name__ == "__main__":
    sys.exit(main())
