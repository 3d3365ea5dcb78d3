"""What the semantic cache is compared with, on the same vectors: a fixed threshold, vCache's rule
for each entry alone, and GPTCache. Each returns the outcome of every request.

Run as a program, in an environment with GPTCache: semantic_peers.py STREAM.npz THRESHOLD"""

import json
import pathlib
import random
import statistics
import subprocess
import sys
import tempfile

import numpy as np

MISS, RIGHT, WRONG = range(3)
GPTCACHE = ("gptcache==0.1.44", "faiss-cpu==1.16.1", "SQLAlchemy==2.1.10", "numpy==2.4.6")
_DOUBTS = np.linspace(0.01, 0.99, 50)
_QUANTILES = np.array([statistics.NormalDist().inv_cdf(1 - doubt) for doubt in _DOUBTS])
# The paper's regression has no solution while all observations agree. This weak prior gives it one:
# a threshold of 0.8 and a slope of 25.
_PRIOR = np.array([0.0, 25.0])
_PRIOR_PRECISION = np.diag([1 / 3**2, 1 / 15**2])
_PIVOT = 0.8


def fixed_threshold(vectors, answers, threshold):
    """Serves the nearest entry from this cosine on. Each miss becomes an entry."""
    best, served = np.full(len(answers), -1.0), np.zeros_like(answers)
    outcomes = np.full(len(answers), MISS)
    for begin in range(0, len(answers), 512):
        similarities = vectors[begin : begin + 512] @ vectors[begin:].T
        for i, row in enumerate(similarities, begin):
            if best[i] >= threshold:
                outcomes[i] = RIGHT if served[i] == answers[i] else WRONG
            else:
                nearer = np.flatnonzero(row > best[begin:])
                best[begin + nearer], served[begin + nearer] = row[nearer], answers[i]
    return outcomes.tolist()


def _fit(seen):
    """The threshold, its standard deviation, and the slope."""
    inputs = np.array([(1, similarity - _PIVOT) for similarity, _ in seen])
    correct, weights = np.array([right for _, right in seen], float), _PRIOR.copy()
    for _ in range(25):
        p = 1 / (1 + np.exp(-inputs @ weights))
        covariance = np.linalg.inv((inputs.T * p * (1 - p)) @ inputs + _PRIOR_PRECISION)
        step = covariance @ (inputs.T @ (correct - p) - _PRIOR_PRECISION @ (weights - _PRIOR))
        weights += step / max(1, abs(inputs @ step).max())
        if abs(step).max() < 0.01:
            break
    offset, slope = weights[0], max(weights[1], 1e-6)
    gradient = np.array([-1 / slope, offset / slope**2])
    return np.clip(_PIVOT - offset / slope, 0, 1), (gradient @ covariance @ gradient) ** 0.5, slope


def vcache(vectors, answers, rate, seed):
    """Each entry learns alone, from six observations on. Only a wrong answer adds an entry."""
    coin, kept, entries, outcomes = random.Random(seed), np.zeros_like(vectors), [], []
    for vector, answer in zip(vectors, answers, strict=True):
        correct = False
        if entries:
            similarities = kept[: len(entries)] @ vector
            entry, similarity = entries[similarities.argmax()], similarities.max()
            correct = entry["answer"] == answer
            if len(entry["seen"]) >= 6:
                threshold, deviation, slope = entry["fit"] = entry["fit"] or _fit(entry["seen"])
                cautious = np.clip(threshold + deviation * _QUANTILES, 0, 1)
                right = (1 - _DOUBTS) / (1 + np.exp(-slope * (similarity - cautious)))
                if coin.random() > 1 - rate / (1 - right.max()):
                    outcomes.append(RIGHT if correct else WRONG)
                    continue
            entry["seen"].append((similarity, correct))
            entry["fit"] = None
        outcomes.append(MISS)
        if not correct:
            kept[len(entries)] = vector
            entries.append({"answer": answer, "seen": [], "fit": None})
    return outcomes


def gptcache(environment, vectors, answers, threshold):
    """Installs GPTCache into the folder `environment` if it is not there. `threshold` is its own:
    1 - (1 - cosine) / 2."""
    python, stamp = environment / "bin/python", environment / "installed"
    if not stamp.exists() or stamp.read_text() != str(GPTCACHE):
        subprocess.run([sys.executable, "-m", "venv", environment], check=True)
        subprocess.run([python, "-m", "pip", "-q", "install", *GPTCACHE], check=True, stdout=2)
        stamp.write_text(str(GPTCACHE))
    with tempfile.TemporaryDirectory() as folder:
        np.savez(f"{folder}/stream.npz", vectors=vectors, answers=answers)
        command = [python, __file__, f"{folder}/stream.npz", str(threshold)]
        return json.loads(subprocess.check_output(command).splitlines()[-1])


def _run_gptcache(path, threshold):
    from gptcache import Cache, Config
    from gptcache.adapter.api import get, put
    from gptcache.manager import manager_factory
    from gptcache.processor.pre import get_prompt
    from gptcache.similarity_evaluation import SearchDistanceEvaluation

    stream, cache, outcomes = dict(np.load(path)), Cache(), []
    count, dimensions = stream["vectors"].shape
    cache.init(
        pre_embedding_func=get_prompt,
        embedding_func=lambda text, **_: stream["vectors"][int(text)],
        data_manager=manager_factory(
            "sqlite,faiss",
            str(path.parent),
            scalar_params={"sql_url": "sqlite:///:memory:"},
            vector_params={"dimension": dimensions},
            eviction_params={"max_size": count + 1},
        ),
        similarity_evaluation=SearchDistanceEvaluation(),
        config=Config(similarity_threshold=threshold, auto_flush=count, enable_token_counter=False),
    )
    for i, answer in enumerate(map(str, stream["answers"])):
        if (found := get(str(i), cache_obj=cache)) is None:
            put(str(i), answer, cache_obj=cache)
        outcomes.append(MISS if found is None else RIGHT if found == answer else WRONG)
    print(json.dumps(outcomes))


if __name__ == "__main__":
    _run_gptcache(pathlib.Path(sys.argv[1]), float(sys.argv[2]))
