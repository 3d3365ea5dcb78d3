"""Hits and wrong answers of the semantic cache on prose, behind LangChain and LiteLLM.

    build/adapters/bin/python python/benchmarks/semantic_prose.py

Each stream has 900 questions of ten intents of Banking77. The cache has its default options, and
then same_answer=same_meaning. The rounds take turns with the two frameworks. All runs go to
standard error."""

import statistics
import sys

import bench_report
import numpy as np
import prose_streams as prose
import semantic_data as data
import semantic_peers as peers
from terrace.semantic import OnnxEmbedding, guards, same_meaning

RATE, EACH, USERS = 0.02, 90, 20
FRAMEWORKS = (prose.through_langchain, prose.through_litellm)


def best_fixed_hits(stream, guard=lambda _: ()):
    """The hits of the best threshold that keeps the rate, if each user has a scope. Only questions
    with an equal `guard` may answer each other."""
    vectors = np.array(OnnxEmbedding().embed_batch([question for question, _, _ in stream]), "f")
    facts = np.unique([facts for _, facts, _ in stream], return_inverse=True)[1]
    scopes, scores = {}, []
    for i, (question, _, _) in enumerate(stream):
        scopes.setdefault((i % USERS, guard(question)), []).append(i)
    for threshold in range(40, 100):
        outcomes = []
        for rows in scopes.values():
            outcomes += peers.fixed_threshold(vectors[rows], facts[rows], threshold / 100)
        scores.append(data.score(outcomes))
    return max(score.hits for score in scores if score.wrong <= RATE)


def one_round(endpoint, seed):
    """For each run, its score and the hits with which it is compared."""
    through, runs = FRAMEWORKS[seed % 2], {}

    def run(name, kind, peer_hits=None, **options):
        stream = prose.stream_of(kind, seed, EACH)
        outcomes, counts = prose.play(through, endpoint, stream, **options)
        score = data.score(outcomes)
        runs[name] = score, peer_hits or score.hits
        counts = {key: count for key, count in counts.items() if count and "_saved" not in key}
        print(f"{seed} {through.__name__} {name}: {score} {counts}", file=sys.stderr)
        return score.hits

    fixed = run("fixed", "fixed")
    best = best_fixed_hits(prose.stream_of("fixed", seed, EACH))
    run(f"{USERS} scopes, fixed", "fixed", best, users=USERS)
    for suffix, same_answer in (("", None), (", same_meaning", same_meaning)):
        for kind in list(prose.KINDS)[1:]:
            run(kind + suffix, kind, fixed, same_answer=same_answer)
        name = f"{USERS} scopes, reworded{suffix}"
        run(name, "reworded", best, users=USERS, same_answer=same_answer)
    return runs


def measure(options):
    if not data.FOLDER.is_dir():
        raise bench_report.Unmeasurable(data.MISSING)
    report = bench_report.Report()
    with bench_report.LocalNode("--dram-bytes", "256MiB") as node:
        rounds = [one_round(node.endpoint, seed) for seed in range(options.rounds)]
    streams = [prose.stream_of("fixed", seed, EACH) for seed in range(options.rounds)]
    guarded = statistics.median(best_fixed_hits(stream, guards.signature) for stream in streams)
    report.figures[f"{USERS} scopes, best fixed threshold with the guards: % hits"] = 100 * guarded
    for name in rounds[0]:
        scores, peer_hits = zip(*(runs[name] for runs in rounds), strict=True)
        hits = [score.hits for score in scores]
        report.figures[f"{name}: % hits"] = 100 * statistics.median(hits)
        report.at_most(f"{name}: most % wrong", 100 * max(s.wrong for s in scores), 100 * RATE)
        peer = "the best fixed threshold" if "scopes" in name else "fixed wording"
        # The default comparison promises no hits for answers whose words vary.
        if name.endswith((", fixed", ", same_meaning")) and not name.startswith("changed facts"):
            report.at_least(f"{name}: hits / those of {peer}", report.ratio(hits, peer_hits), 0.7)
    return report


if __name__ == "__main__":
    sys.exit(bench_report.run(__doc__, lambda parser: parser.set_defaults(rounds=4), measure))
