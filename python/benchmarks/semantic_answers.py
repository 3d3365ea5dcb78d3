"""Verdicts and CPU time of the default comparison of answers and of same_meaning(), for rewordings
and for mutations of public answers.

    python python/benchmarks/semantic_answers.py [PAGE.html...]

The default pages are those of the package debian-faq. Standard error gets the missed mutations."""

import argparse
import collections
import pathlib
import random
import statistics
import sys
import time
from collections.abc import Callable, Iterable, Sequence

import bench_report
import semantic_data as data
from answer_mutations import answers_in, mutants
from terrace.semantic import same_meaning
from terrace.semantic.entailment import ENTAILMENT
from terrace.semantic.meaning import same_statements


def add_options(parser: argparse.ArgumentParser) -> None:
    faq = sorted(pathlib.Path("/usr/share/doc/debian/FAQ").glob("*.en.html"))
    parser.add_argument("pages", nargs="*", type=pathlib.Path, default=faq, help="of a FAQ")
    parser.add_argument("--only-default", action="store_true", help="leave same_meaning() out")


def percent_noticed(same: Callable[[str, str], bool], pairs: Iterable[tuple[str, str]]) -> float:
    """Of the mutants of each pair's second answer."""
    tried, missed = collections.Counter[str](), collections.Counter[str]()
    for stored, fresh in pairs:
        for kind, mutant in mutants(fresh, random.Random(fresh)):
            tried[kind] += 1
            missed[kind] += same(stored, mutant)
    counts = ", ".join(f"{kind} {missed[kind]}/{count}" for kind, count in tried.items())
    print(f"missed {missed.total()}/{tried.total()}: {counts}", file=sys.stderr)
    return 100 * (1 - missed.total() / tried.total())


def compare_rewordings(
    same: Callable[[str, str], bool], texts: Sequence[tuple[str, str, str]]
) -> tuple[float, float, list[float]]:
    """The shares of the rewordings and of the wrong facts that agree with their answers, and the
    CPU seconds for each rewording."""
    seconds = []
    agreeing = 0
    for answer, reworded, _ in texts:
        began = time.process_time()
        agreeing += same(answer, reworded)
        seconds.append(time.process_time() - began)
    passed = statistics.fmean(same(answer, wrong) for answer, _, wrong in texts)
    return agreeing / len(texts), passed, seconds


def measure_default(report: bench_report.Report, public: list[str]) -> None:
    for words in (20, 65, 200):
        texts = data.rewordings(words)
        agreeing, passed, seconds = compare_rewordings(same_statements, texts)
        of = f"default, {words} words, {len(texts)} rewordings"
        report.figures[f"{of}: share that agrees"] = agreeing
        report.figures[f"{of}: most CPU seconds"] = max(seconds)
        report.at_most(f"{of}: share that agrees with a wrong fact", passed, 0)
    copies = percent_noticed(same_statements, ((answer, answer) for answer in public))
    report.at_least(
        f"default, {len(public)} public answers: % of mutants that disagree", copies, 99
    )


def measure_same_meaning(report: bench_report.Report, public: list[str]) -> None:
    if ENTAILMENT.get(wait=None) is None:
        raise bench_report.Unmeasurable("the inference model does not load")
    same_meaning("Well spotted. It opens at nine.", "It is open from nine.")  # loads the rest
    for words in (20, 65, 200):
        texts = data.rewordings(words)
        agreeing, passed, seconds = compare_rewordings(same_meaning, texts)
        of = f"same_meaning, {words} words, {len(texts)} rewordings"
        report.at_least(f"{of}: share that agrees", agreeing, 0.7)
        report.at_most(f"{of}: most CPU seconds", max(seconds), 1)
        report.figures[f"{of}: median CPU seconds"] = statistics.median(seconds)
        report.figures[f"{of}: share that agrees with a wrong fact"] = passed
    copies = percent_noticed(same_meaning, ((answer, answer) for answer in public))
    of = f"same_meaning, {len(public)} public answers"
    report.at_least(f"{of}: % of mutants that disagree", copies, 99)
    agreed = (each[:2] for each in data.rewordings(65) if same_meaning(*each[:2]))
    of = "same_meaning, rewordings of 65 words"
    report.figures[f"{of}: % of mutants that disagree"] = percent_noticed(same_meaning, agreed)


def measure(options: argparse.Namespace) -> bench_report.Report:
    public = [answer for page in options.pages for answer in answers_in(page.read_text())]
    if not public:
        raise bench_report.Unmeasurable("no page has answers; install debian-faq, or name pages")
    report = bench_report.Report()
    measure_default(report, public)
    if not options.only_default:
        measure_same_meaning(report, public)
    return report


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, add_options, measure))
