"""DFlash and DSpark drafts with sliding windows. vLLM keeps their KV only near the end of each
step, so the window before the end of a hit often has never existed."""

from dataclasses import replace

from families import jump
from matrix.processes import in_own_process
from vllm_reuse import random_tokens

from cuda_layouts import checks
from cuda_layouts.engines import PatternEngine
from cuda_layouts.models import MODELS, Model
from cuda_layouts.runner import ANSWER

WINDOW = 512
ANSWER_TOKENS = 80
_ARCHITECTURES = {"dflash": "DFlashDraftModel", "dspark": "Qwen3DSparkModel"}
_SIZES = dict(max_model_len=8000, kv_cache_memory_bytes=512 << 20)


def with_draft(target, method):
    published = dict(
        layer_types=["sliding_attention", "full_attention"],
        sliding_window=WINDOW,
        use_sliding_window=True,
        block_size=4,
        markov_rank=16,
        mask_token_id=5,
        target_layer_ids=[0, 1],
        dflash_config=dict(mask_token_id=5, target_layer_ids=[0, 1]),
    )
    draft = Model("qwen3", _ARCHITECTURES[method], MODELS["Qwen3"].sizes, published=published)
    model = MODELS[target]
    return replace(model, draft=draft, draft_method=method, arguments=model.arguments | _SIZES)


def _conversations():
    """Lists of prompts, of which the last one can hit. Shared prefixes are whole runs."""
    yield [random_tokens("repeated", 2300)] * 2
    first = random_tokens("turns", 2300)
    yield [first, first + [ANSWER] * ANSWER_TOKENS + random_tokens("next turn", 100)]
    for rest in (WINDOW // 4, 2 * WINDOW):
        system = random_tokens(("system", rest), 1280)
        yield [system + random_tokens(number, rest) for number in range(3)]


def _engine(model, node=None, options=()):
    engine = PatternEngine(model, node, options)
    managers = engine.scheduler.kv_cache_manager.coordinator.single_type_managers
    groups = engine.scheduler.kv_cache_config.kv_cache_groups
    for manager, group in zip(managers, groups, strict=True):
        if type(manager).__name__ == "DFlashSlidingWindowManager":
            engine.may_lack_pages.update(group.layer_names)
    assert engine.may_lack_pages
    return engine


def hits(model):
    """Terrace's hits are as long as those in vLLM's own cache, and have as many pages."""

    def last_hits(node):
        found = []
        with _engine(model, node, {"always_load": True}) as engine:
            for prompts in _conversations():
                for prompt in prompts:
                    before = engine.pages
                    if node is None:
                        (said,) = engine.ask([prompt], ANSWER_TOKENS)
                    else:
                        said = engine.alone(prompt, ANSWER_TOKENS)
                found.append((said.cached, engine.pages - before))
        return found

    own = in_own_process(last_hits, None)
    with checks.new_node() as node:
        ours = last_hits(node)
    assert all(its >= theirs > (0, 0) for its, theirs in zip(ours, own, strict=True)), (ours, own)
    return "yes"


def jumps(model):
    """The stored prefix ends long before the tokens that the draft model reads."""
    with checks.new_node() as node, _engine(model | jump.ARGUMENTS, node) as engine:
        link = jump.EvenLink(engine, node, stored=4096)
        link.check_jump()
        link.prompt = link.prompt[:3072] + random_tokens("question", 2 * WINDOW)
        said, gained, _ = link.ask()
        assert gained["loads_with_jump"] == 1
        assert said.cached > 0
    return "yes"
