"""The cases of the matrix, and the sample that CI runs."""

import collections
import itertools
import random
from dataclasses import dataclass, replace

MODELS = ("dense", "window", "state", "mla", "pooling")
# The stand-in GPU reads views over shared memory, and the ring over TCP. Without nvcc the test
# device does. On a GPU all three run on that GPU.
PATHS = ("host", "views", "ring")
MODES = ("whole", "by-layer", "jump", "split", "documents")
SIDE_MODES = MODES[3:]  # they need the side pass
# All but "sync" have async scheduling, which is vLLM's default. The first two have chunked prefill.
# resized: four ranks store, two meet the faults, one reads. context: decode context parallelism.
SCHEDULING = (
    "async", "sync", "preemption", "burst", "ngram", "eagle", "two-ranks", "two-stages",
    "data-parallel", "resized", "context",
)  # fmt: skip
DRAFTS = ("ngram", "eagle")
FORMS = ("plain", "exact", "fp8")  # exact runs in bfloat16; fp8 is vLLM's type, stored plain
FAULTS = ("kill", "stall", "lost", "full-ring")  # lost: over the ring, the object is damaged
MOMENTS = ("before-lookup", "before-load", "during-load", "during-save")

PREFIX_TOKENS, SUFFIX_TOKENS, ANSWER_TOKENS = 323, 100, 40
BURST_PROMPTS, BURST_ANSWER_TOKENS = 10, 4


@dataclass(frozen=True)
class Case:
    fault: str
    moment: str

    def __str__(self):
        return f"{self.fault}/{self.moment}"

    def prompts(self, seed):
        """What is stored before the case, and two requests that continue it."""
        draw = random.Random(f"{seed} {self}")
        prefix, *suffixes = (
            [draw.randrange(3, 250) for _ in range(count)]
            for count in (PREFIX_TOKENS, SUFFIX_TOKENS, SUFFIX_TOKENS)
        )
        return prefix, [prefix + suffix for suffix in suffixes]


CASES = tuple(itertools.starmap(Case, itertools.product(FAULTS, MOMENTS)))
FAILING_LOADS = tuple(c for c in CASES if c.fault != "full-ring" and c.moment.endswith("-load"))
_ONE = (Case("kill", "during-load"),)


def burst(seed):
    """Prompts that share nothing, and that together need more blocks than the engine has."""
    draw = random.Random(f"{seed} burst")
    return [[draw.randrange(3, 250) for _ in range(PREFIX_TOKENS)] for _ in range(BURST_PROMPTS)]


@dataclass(frozen=True)
class Setup:
    """One engine, and the cases that it goes through."""

    model: str
    path: str
    mode: str
    scheduling: str
    form: str = "plain"
    cases: tuple = CASES

    def __str__(self):
        return f"{self.model}/{self.path}/{self.mode}/{self.scheduling}/{self.form}"

    def exists(self):
        """False: Terrace or vLLM has no such engine, or it would be that of another setup."""
        drafts, side = self.scheduling in DRAFTS, self.mode in SIDE_MODES
        return not any(
            (
                side and (self.model != "dense" or drafts),
                side and self.scheduling in ("two-stages", "context"),
                self.scheduling == "context" and (self.model != "mla" or self.form != "plain"),
                self.scheduling == "resized" and (self.form != "plain" or self.mode == "documents"),
                self.mode == "documents" and (self.form != "plain" or self.scheduling == "burst"),
                self.model == "pooling" and (drafts or self.scheduling == "preemption"),
                self.scheduling == "eagle" and self.model != "dense",  # the draft model is a Llama
                self.form == "fp8" and self.model == "pooling",
                self.mode == "by-layer" and not self._may_load_by_layer() and self.path != "views",
                # A server hides its scheduler, so the fault comes while a slow link is busy.
                self.scheduling == "data-parallel"
                and (self.model == "pooling" or self.path != "ring" or self.mode != "whole"),
            )
        )

    def oracle(self):
        """The engine without a connector whose answers this one must give. In bfloat16, two ranks
        of vLLM alone differ from one rank by more than the comparison allows. The blocks that a
        burst uses depend on the size of the batch."""
        rounds_otherwise = self.scheduling == "two-ranks" and self.form != "plain"
        same = rounds_otherwise or self.scheduling == "burst"
        return Setup(self.model, "host", "whole", self.scheduling if same else "plain", self.form)

    def impossible(self, release):
        """Why this release of vLLM cannot run it."""
        if self.scheduling == "ngram" and release < (0, 32):
            return "model runner V2 has no n-gram drafts"
        if self.mode == "jump" and release < (0, 36):
            return "jumps need vLLM 0.36"
        if self.scheduling in ("resized", "context") and release < (0, 36):
            return "the test platform has these ranks only for vLLM 0.36"
        return ""

    def _may_load_by_layer(self):
        return self.model not in ("window", "state")

    def loads_by_layer(self, release):
        """Elsewhere the connector turns `layerwise` off."""
        return self.mode == "by-layer" and self._may_load_by_layer() and release >= (0, 36)

    def with_its_cases(self):
        """Where `layerwise` is turned off, the engine is that of the mode "whole". So one case."""
        if self.scheduling == "data-parallel":
            return replace(self, cases=(*_ONE, Case("stall", "during-load")))
        if self.mode == "by-layer" and not self._may_load_by_layer():
            return replace(self, cases=_ONE)
        return replace(self, cases=FAILING_LOADS) if self.scheduling == "burst" else self


def whole():
    setups = itertools.starmap(Setup, itertools.product(MODELS, PATHS, MODES, SCHEDULING, FORMS))
    return [setup.with_its_cases() for setup in setups if setup.exists()]


def dealt(setups, count, seed):
    """Each setup with at most so many of its cases, of which the first is a load that fails. The
    seed deals them out, so that all cases occur about equally often."""
    draw, used = random.Random(seed), collections.Counter()

    def least_used(cases, how_many):
        chosen = sorted(draw.sample(cases, len(cases)), key=used.__getitem__)[:how_many]
        used.update(chosen)
        return chosen

    def deal(setup):
        (first,) = least_used([case for case in setup.cases if case in FAILING_LOADS], 1)
        others = least_used([case for case in setup.cases if case != first], count - 1)
        return replace(setup, cases=(first, *others))

    return list(map(deal, setups))


def sample(seed):
    """Has every value of every dimension, and every pair of fault and moment."""
    engines = [
        ("dense", "views", "by-layer", "async"),
        ("dense", "ring", "whole", "ngram", "exact"),
        ("dense", "host", "by-layer", "eagle"),
        ("window", "ring", "by-layer", "two-stages", "fp8"),
        ("window", "views", "whole", "preemption"),
        ("window", "ring", "whole", "burst"),
        ("state", "host", "whole", "sync"),
        ("mla", "views", "whole", "context"),
        ("pooling", "host", "whole", "async"),
        ("dense", "ring", "split", "two-ranks"),
        ("window", "views", "whole", "resized"),
        ("dense", "views", "documents", "async"),
        ("state", "ring", "jump", "async"),
        ("window", "views", "jump", "burst"),
    ]
    server = Setup("dense", "ring", "whole", "data-parallel", cases=_ONE)
    setups = [Setup(*engine) for engine in engines]
    failing, others = list(FAILING_LOADS), [case for case in CASES if case not in FAILING_LOADS]
    draw = random.Random(seed)
    draw.shuffle(failing)
    draw.shuffle(others)
    return [
        server,
        *(
            replace(setup, cases=(failing[i % len(failing)], *_next(others, setup)))
            for i, setup in enumerate(setups)
        ),
    ]


def _next(cases, setup):
    return [cases.pop()] if cases and setup.scheduling != "burst" else []
