"""The columns of the table. Each takes a model's folder, checks one feature, and returns the text
of its cell."""

import itertools

from matrix.processes import in_own_process
from matrix.server import Server, complete
from oracle_cache import remembered
from terrace.engines.vllm.internals import needs
from terrace.evaluation.vllm_server import Router
from vllm_checks import PATIENT
from vllm_reuse import random_tokens

from families import jump
from families.engines import (
    FamilyEngine,
    OffloadingEngine,
    check,
    new_node,
    stored_bytes,
)

PROMPT_TOKENS, ANSWER_TOKENS = 2090, 40  # the answer completes a block
SIZES, SHARED = (1, 2, 4), 320
FP8 = {"dtype": "bfloat16", "kv_cache_dtype": "fp8"}


def stored(folder):
    """Of one turn. vLLM's offloading stores the answer too, which is not its default."""

    def size(kind, options):
        with new_node() as node, kind(folder, node, options) as engine:
            engine.alone(random_tokens(1, PROMPT_TOKENS), ANSWER_TOKENS)
            return stored_bytes(node)

    theirs = in_own_process(size, OffloadingEngine, {"offload_prompt_only": False})
    ratio = size(FamilyEngine, {}) / theirs
    assert ratio <= 1.1, ratio
    return f"{ratio:.2f}"


def later_turns_alone(folder, first, arguments):
    more = random_tokens(2, 20)
    with FamilyEngine(folder, **arguments) as oracle:
        (said,) = oracle.ask([first], 11)  # its last computed token completes a block
        branches = [first[:520] + random_tokens(seed, 100) for seed in (3, 4)]
        prompts = [first + said.tokens + more, first + more, first, *branches]
        own = [oracle.ask([each], 2)[0].cached for each in prompts]
        oracle.forget()
        return said, prompts, own, [oracle.alone(each) for each in prompts]


def later_turns(folder, **arguments):
    """Returns the hits in Terrace and in vLLM's own cache, of: a second turn; the first prompt with
    another answer; the first prompt again; and the second prompt that branches from it."""
    first = random_tokens(1, 630)
    said, prompts, own, answers = remembered(later_turns_alone, folder, first, arguments)
    with new_node() as node, FamilyEngine(folder, node, **arguments) as engine:
        check(engine.alone(first, 11), said)
        got = [engine.alone(each) for each in prompts]
    for one, right in zip(got, answers, strict=True):
        check(one, right)
    del own[3], got[3]
    return [each.cached for each in got], own


def hits(folder):
    ours, own = later_turns(folder)
    assert all(a >= b > 0 for a, b in zip(ours, own, strict=True)), (ours, own)
    return f"{ours[0]} ({own[0]})"


def _answers(folder, prompts):
    with FamilyEngine(folder) as oracle:
        return {name: oracle.alone(prompt) for name, prompt in prompts.items()}


def _share(folder, kind, options):
    """Each size stores a prompt of its own, and loads those of the others."""
    prompts = {size: random_tokens(size, SHARED + 9) for size in SIZES}

    def serve(size, writers):
        with kind(folder, node, options, tensor_parallel_size=size) as engine:
            return {writer: engine.alone(prompts[writer]) for writer in writers}

    right, found, sizes = in_own_process(_answers, folder, prompts), set(), []
    with new_node() as node:
        for size, writers in ((1, [1]), (2, [1, 2]), (4, SIZES), (2, [4]), (1, [2, 4])):
            for writer, said in in_own_process(serve, size, writers).items():
                check(said, right[writer])
                found |= {said.cached} if writer != size else set()
            sizes.append(stored_bytes(node))
    if found == {0}:
        return "no"
    assert found == {SHARED}, found
    assert [each / sizes[0] for each in sizes] == [1, 2, 3, 3, 3], "all sizes store equal bytes"
    return "yes"


def sizes(folder):
    return _share(folder, FamilyEngine, {})


def tier_sizes(folder):
    return _share(folder, OffloadingEngine, {"canonical_layout": True})


def routed(folder):
    """Each size prefills for each other one, behind vllm-router."""
    prompts = {pair: random_tokens(pair, SHARED + 9) for pair in itertools.permutations(SIZES, 2)}
    right = in_own_process(_answers, folder, prompts)
    with new_node() as node:
        options = {"endpoints": node.endpoint, "prefill_deadline": 10, **PATIENT}
        servers = {
            size: Server(folder, options, {"dtype": "float32", "tensor_parallel_size": size})
            for size in SIZES
        }
        for pair, prompt in prompts.items():
            prefill, decode = (servers[size] for size in pair)
            roles = ["--vllm-pd-disaggregation", "--prefill", prefill.url, "--decode", decode.url]
            before = decode.loaded_tokens()
            with Router([*roles, "--policy", "round_robin"]) as router:
                check(complete(router.call, prompt, 2), right[pair])
            assert decode.loaded_tokens() - before >= SHARED, pair
        for server in servers.values():
            names = ("handovers", "handovers_incomplete", "blocks_load_failed")
            assert list(map(server.counter, names)) == [2, 0, 0]
    return "yes"


def context(folder):
    """Stored by two ranks that divide the tokens, and loaded by two such pairs."""
    prompt = random_tokens(1, SHARED + 9)

    def serve(node, ranks):
        divided = {"tensor_parallel_size": ranks, "decode_context_parallel_size": 2}
        with FamilyEngine(folder, node, **divided) as engine:
            return engine.alone(prompt)

    try:
        right = in_own_process(serve, None, 2)
    except AssertionError:  # of vLLM alone
        return "could not run"
    with new_node() as node:
        for ranks, cached in ((2, 0), (4, SHARED)):
            check(said := in_own_process(serve, node, ranks), right)
            assert said.cached == cached
    return "yes"


def computes_beside(folder):
    with new_node() as node, FamilyEngine(folder, node, jump.OPTIONS, **jump.ARGUMENTS) as engine:
        even = jump.EvenLink(engine, node)
        even.check_jump()
        even.check_stall()
    return "yes"


def fp8_parts(folder):
    """vLLM's own cache has the same bits, so the answers are equal without any rounding."""
    prompt = random_tokens(1, 521)
    with new_node() as node, FamilyEngine(folder, node, {"kv_form": "exact"}, **FP8) as engine:
        engine.ask([prompt], 2)
        right = engine.alone(prompt)
        said, gained = engine.gained(engine.alone, prompt)
        check(said, right, 0)
        assert said.cached == right.cached > 0
        assert gained["blocks_loaded_from_parts"] > 0, engine.side.features
        in_part = any(needs.CODED in name for name in engine.side.features.off)
        return "attention layers only" if in_part else "yes"


COLUMNS = {
    "bytes": ("Stored bytes ÷ bytes that vLLM's offloading stores", stored),
    "hits": ("Hit tokens of a second turn: Terrace (vLLM's own cache)", hits),
    "sizes": ("Sharing between tensor-parallel sizes", sizes),
    "router": ("Handover between those sizes", routed),
    "tier": ("Sharing through the offloading tier", tier_sizes),
    "context": ("Decode context parallelism", context),
    "beside": ("Overlapped loading", computes_beside),
    "fp8": ("Compression of fp8 KV", fp8_parts),
}
