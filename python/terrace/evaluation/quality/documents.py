"""Measures what each method costs a model in right answers, on generated documents.

python -m terrace.evaluation.quality.documents HuggingFaceTB/SmolLM2-135M-Instruct
"""

from __future__ import annotations

import argparse
import re
import statistics
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any

from transformers import AutoModelForCausalLM, AutoTokenizer

from terrace.engines.transformers import (
    Ape,
    Concatenation,
    DocumentModel,
    FullPrefill,
    GraphKv,
    KvFusion,
)
from terrace.engines.transformers.plan import Method
from terrace.evaluation.rag_questions import SYSTEM, World, world
from terrace.local_node import LocalNode


def _methods(documents: Sequence[str]) -> dict[str, Method]:
    """In the graph, the document on a person attends to that on the person's employer."""
    employers = {
        i: [j for j, other in enumerate(documents) if f"{found[1]} is based in" in other]
        for i, document in enumerate(documents)
        if (found := re.search(r"works for (\w+)", document))
    }
    return {
        "FullPrefill()": FullPrefill(),
        "Ape()": Ape(),
        "Ape(1, 1)": Ape(1, 1),
        "Concatenation()": Concatenation(),
        "Concatenation(behind_prefix=True)": Concatenation(behind_prefix=True),
        "KvFusion()": KvFusion(),
        "GraphKv(employers)": GraphKv(employers),
        "GraphKv(employers, behind_prefix=True)": GraphKv(employers, behind_prefix=True),
    }


def _measure(rag: DocumentModel, tokenizer: Any, made: World) -> Iterator[tuple[str, bool, float]]:
    """For each question and method: whether the likeliest token begins the label, and the KL
    divergence from a full prefill."""
    for question in made.questions:
        prefix, documents, asked = rag.encode(SYSTEM, made.documents, question.text)
        asked += tuple(tokenizer.encode(question.beginning, add_special_tokens=False))
        label = tokenizer.encode(question.label, add_special_tokens=False)[0]
        full = None
        for name, method in _methods(made.documents).items():
            got = rag.prefill(prefix, documents, asked, method).logits.log_softmax(-1)
            full = got if full is None else full
            yield name, int(got.argmax()) == label, float(full.exp() @ (full - got))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("model", help="a folder, or a name on the model hub")
    parser.add_argument("--worlds", type=int, default=10, help="each has four questions")
    parser.add_argument("--first-seed", type=int, default=2000)
    parser.add_argument("--dtype", default="float32", choices=("float32", "float16", "bfloat16"))
    arguments = parser.parse_args()
    model = AutoModelForCausalLM.from_pretrained(arguments.model, dtype=arguments.dtype)
    tokenizer = AutoTokenizer.from_pretrained(arguments.model)
    results = defaultdict(list)
    with LocalNode() as node, DocumentModel(model, tokenizer, endpoints=node.endpoint) as rag:
        for seed in range(arguments.first_seed, arguments.first_seed + arguments.worlds):
            for name, right, divergence in _measure(rag, tokenizer, world(seed)):
                results[name].append((right, divergence))
    print("| method | right answers | mean KL divergence |\n|---|---|---|")
    for name, rows in results.items():
        rights, divergences = zip(*rows, strict=True)
        print(f"| `{name}` | {sum(rights)} of {len(rows)} | {statistics.fmean(divergences):.2f} |")


if __name__ == "__main__":
    main()
