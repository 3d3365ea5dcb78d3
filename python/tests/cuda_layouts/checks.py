"""Each check takes a written model, and returns the text of its cell. The engines compare the pages
of every hit themselves."""

import pathlib

from families import jump
from families.columns import ANSWER_TOKENS, PROMPT_TOKENS
from families.engines import stored_bytes
from matrix.processes import in_own_process
from terrace.engines.vllm.internals import needs
from terrace.local_node import LocalNode
from vllm_reuse import random_tokens

from cuda_layouts import gpus
from cuda_layouts.engines import PatternEngine, PatternOffloadingEngine
from cuda_layouts.runner import ANSWER

PROMPT = random_tokens(1, 2300)  # two steps, and more than the largest block
SIZES = (2, 1, 4)
CANONICAL = {"canonical_layout": True}  # lets vLLM's offloading share between sizes
DIVIDED = {"decode_context_parallel_size": 2}


def new_node():
    return LocalNode("--dram-bytes", "256MiB")


def check_hit(engine):
    """The hit in vLLM's own cache shows that the patterns follow vLLM's rules."""
    assert engine.ask([PROMPT])[0].cached == 0
    own, own_pages = engine.alone(PROMPT).cached, engine.pages
    said, gained = engine.gained(engine.alone, PROMPT)
    assert said.cached >= own > 0, (said.cached, own, engine.side.features.off)
    assert gained["blocks_loaded"] > 0
    print(f"a hit of {said.cached} tokens has restored {engine.pages - own_pages} pages")


def restores(model):
    """Names what vLLM has chosen, so that a fallback to another backend does not pass unnoticed."""
    with new_node() as node, PatternEngine(model, node) as engine:
        check_hit(engine)
        (backends,) = engine.llm.collective_rpc("backends")
        kind = engine.core.vllm_config.cache_config.cache_dtype.replace("auto", "bfloat16")
        blocks = max(group.block_size for group in engine.scheduler.kv_cache_config.kv_cache_groups)
        return f"{', '.join(f'`{each}`' for each in backends)}; {kind}; {blocks}"


def reuses(model):
    restores(model)
    return "yes"


def stored(model):
    def size(kind, options):
        with new_node() as node, kind(model, node, options) as engine:
            engine.alone(PROMPT[:PROMPT_TOKENS], ANSWER_TOKENS)
            return stored_bytes(node)

    theirs = in_own_process(size, PatternOffloadingEngine, {"offload_prompt_only": False})
    ratio = size(PatternEngine, {}) / theirs
    assert ratio <= 1.1, ratio
    return f"{ratio:.2f}"


def hits(model):
    """The turns of families.columns.later_turns()."""
    first = PROMPT[:630]
    second = first + [ANSWER] * 11 + random_tokens(2, 20)

    def own_hit():
        with PatternEngine(model) as engine:
            engine.ask([first], 11)
            return engine.alone(second).cached

    own = in_own_process(own_hit)
    with new_node() as node, PatternEngine(model, node) as engine:
        engine.alone(first, 11)
        ours = engine.alone(second).cached
    assert ours >= own > 0, (ours, own)
    return f"{ours} ({own})"


def _verdict(hit_by_sizes):
    if len(found := set(hit_by_sizes.values())) == 1:
        return "yes" if found.pop() else "no"
    assert all(hit == (1 not in sizes) for sizes, hit in hit_by_sizes.items()), hit_by_sizes
    return "not with one rank"


def _share(model, kind, options, sizes):
    """Each size stores a prompt for itself and for each later size. A prompt has only one reader,
    because a reader stores what it misses."""

    def serve(size, writers):
        with kind(model, node, options, size) as engine:
            for reader in sizes[len(writers) :]:
                engine.alone([size, reader, *PROMPT])
            own = engine.alone([size, size, *PROMPT]).cached
            assert own > 0
            cached = {each: engine.alone([each, size, *PROMPT]).cached for each in writers}
            assert set(cached.values()) <= {0, own}, (cached, own)
            return {(writer, size): tokens > 0 for writer, tokens in cached.items()}

    found = {}
    with new_node() as node:
        for i, size in enumerate(sizes):
            found |= in_own_process(serve, size, sizes[:i])
    return _verdict(found)


def two_sizes(model):
    return _share(model, PatternEngine, {}, SIZES[:2])


def three_sizes(model):
    return _share(model, PatternEngine, {}, SIZES)


def tier_sizes(model):
    return _share(model, PatternOffloadingEngine, CANONICAL, SIZES)


def handed_over(model):
    """Each size decodes for the sizes before it. The test passes on what a router would."""

    def decodes(engine, writer):
        engine.params = prefilled[writer]
        said, gained = engine.gained(engine.alone, random_tokens(writer, 521))
        engine.params = None
        if gained["handovers_of_other_identity"]:
            return False
        assert (gained["handovers"], gained["handovers_incomplete"]) == (1, 0), gained
        assert said.cached >= 512
        return True

    def serve(size):
        with PatternEngine(model, node, {"prefill_deadline": 10}, size) as engine:
            handed = {(writer, size): decodes(engine, writer) for writer in prefilled}
            return handed, engine.prefill(random_tokens(size, 521))

    found, prefilled = {}, {}
    with new_node() as node:
        for size in SIZES:
            handed, prefilled[size] = in_own_process(serve, size)
            found |= handed
    return _verdict(found)


def gpus_apart(model):
    """With NVFP4, both GPUs have the same backend and shapes, but a B200 reorders V's scales."""

    def cached(gpu):
        gpus.choose(gpu)
        with PatternEngine(model, node) as engine:
            return [engine.alone(PROMPT).cached > 0 for _ in range(2)]

    with new_node() as node:
        for gpu in gpus.CAPABILITIES:
            assert (found := in_own_process(cached, gpu)) == [False, True], (gpu, found)
    return "nothing shared"


def context(model):
    """Four ranks, of which each pair divides the tokens."""
    with new_node() as node, PatternEngine(model | DIVIDED, node, ranks=4) as engine:
        check_hit(engine)
    return "yes"


def _refused(start, reason):
    """start() must fail for this reason, which a worker may write only to the log."""
    try:
        start().close()
    except Exception as error:
        if reason not in f"{error} {pathlib.Path('/dev/stdout').read_text()}":
            raise
    else:
        raise AssertionError("vLLM can run this now")
    return "not in vLLM"


def refused_context(model, reason):
    return _refused(lambda: PatternEngine(model | DIVIDED, ranks=2), reason)


def refused_tier(model):
    with new_node() as node:
        reason = "could not be certified for canonical offload"
        return _refused(lambda: PatternOffloadingEngine(model, node, CANONICAL), reason)


def _turned_off(model, options, feature, reason):
    """Hits must work without the feature. The reason must be the model, not a missing kernel."""
    with new_node() as node, PatternEngine(model, node, options) as engine:
        check_hit(engine)
        why = engine.side.features.why_off(feature)
        assert reason in why or "several KV cache groups" in why, why
    return "no"


def beside(model):
    """Of 2,048 tokens of DeepSeek V4, the windows alone have over half of the bytes."""
    sizes = jump.ARGUMENTS | {"max_model_len": 8448}
    with new_node() as node, PatternEngine(model | sizes, node) as engine:
        even = jump.EvenLink(engine, node, stored=8192)
        even.check_jump()
        even.check_stall()
    return "yes"


def by_layer(model):
    return _turned_off(model, {"layerwise": True}, needs.BY_LAYER, "indexer.k_cache does not wait")


def compressed(model):
    return _turned_off(model, {"kv_form": "exact"}, needs.CODED, "layers without K and V")
