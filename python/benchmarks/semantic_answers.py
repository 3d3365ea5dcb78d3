"""Verdicts and CPU time of same_meaning(), for rewordings and for mutations of public answers.

    python python/benchmarks/semantic_answers.py [PAGE.html...]

The default pages are those of the package debian-faq. Standard error gets the missed mutations."""

import argparse
import collections
import pathlib
import random
import statistics
import sys
import time
from collections.abc import Iterable

import bench_report
import semantic_data as data
from answer_mutations import answers_in, mutants
from terrace.semantic import same_meaning
from terrace.semantic.entailment import ENTAILMENT


def add_options(parser: argparse.ArgumentParser) -> None:
    faq = sorted(pathlib.Path("/usr/share/doc/debian/FAQ").glob("*.en.html"))
    parser.add_argument("pages", nargs="*", type=pathlib.Path, default=faq, help="of a FAQ")


def percent_noticed(pairs: Iterable[tuple[str, str]]) -> float:
    """Of the mutants of each pair's second answer."""
    tried, missed = collections.Counter[str](), collections.Counter[str]()
    for stored, fresh in pairs:
        for kind, mutant in mutants(fresh, random.Random(fresh)):
            tried[kind] += 1
            missed[kind] += same_meaning(stored, mutant)
    counts = ", ".join(f"{kind} {missed[kind]}/{count}" for kind, count in tried.items())
    print(f"missed {missed.total()}/{tried.total()}: {counts}", file=sys.stderr)
    return 100 * (1 - missed.total() / tried.total())


def measure(options: argparse.Namespace) -> bench_report.Report:
    public = [answer for page in options.pages for answer in answers_in(page.read_text())]
    if not public:
        raise bench_report.Unmeasurable("no page has answers; install debian-faq, or name pages")
    if ENTAILMENT.get(wait=None) is None:
        raise bench_report.Unmeasurable("the inference model does not load")
    same_meaning("Well spotted. It opens at nine.", "It is open from nine.")  # loads the rest
    report = bench_report.Report()
    for words in (20, 65, 200):
        texts, seconds, agreeing = data.rewordings(words), [], 0
        for answer, reworded, _ in texts:
            began = time.process_time()
            agreeing += same_meaning(answer, reworded)
            seconds.append(time.process_time() - began)
        of = f"{words} words, {len(texts)} rewordings"
        report.at_least(f"{of}: share that agrees", agreeing / len(texts), 0.7)
        report.at_most(f"{of}: most CPU seconds", max(seconds), 1)
        report.figures[f"{of}: median CPU seconds"] = statistics.median(seconds)
        report.figures[f"{of}: share that agrees with a wrong fact"] = statistics.fmean(
            same_meaning(answer, wrong) for answer, _, wrong in texts
        )
    copies = percent_noticed((answer, answer) for answer in public)
    report.at_least(f"{len(public)} public answers: % of mutants that disagree", copies, 99)
    report.figures["rewordings of 65 words: % of mutants that disagree"] = percent_noticed(
        each[:2] for each in data.rewordings(65) if same_meaning(*each[:2])
    )
    return report


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
