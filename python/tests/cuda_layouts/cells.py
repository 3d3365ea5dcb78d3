"""Which check fills which cell of docs/engines/models.md."""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from families.__main__ import BY_PATTERNS, titles_of
from matrix.processes import in_own_process

from cuda_layouts import canaries, checks, drafts, gpus
from cuda_layouts.models import MODELS

_SPARSE = ("DeepSeek V3.2", "DeepSeek V4")


@dataclass(frozen=True)
class Cell:
    titles: tuple | None  # of its row and its column; None: it is not in the page
    check: Callable
    models: list  # all must give the same text
    gpu: str = "B200"
    mark: str = ""

    def text(self, folder):
        """Call it in a process of its own."""
        gpus.choose(self.gpu)
        written = [model.write(folder / str(i)) for i, model in enumerate(self.models)]
        texts = {in_own_process(self.check, model) for model in written}
        assert len(texts) == 1, texts
        return texts.pop() + self.mark


def _of_layouts():
    for name, model in MODELS.items():
        for gpu in gpus.CAPABILITIES:
            yield (name, gpu), Cell((name, gpu), checks.restores, [model], gpu)
        yield (name, "ranks"), Cell((name, "From two ranks to one"), checks.two_sizes, [model])


def _of_families():
    """The cells that the families cannot run."""

    def cell(name, column, check, **sizes):
        models = [MODELS[name].resized(**sizes)]
        return (name, column), Cell(titles_of(name, column), check, models, mark=BY_PATTERNS)

    for name in _SPARSE:
        yield cell(name, "bytes", checks.stored)
        yield cell(name, "hits", checks.hits)
        yield cell(name, "sizes", checks.three_sizes)
        yield cell(name, "router", checks.handed_over)
        yield cell(name, "beside", checks.beside)
        yield cell(name, "fp8", checks.compressed)
    yield cell("DeepSeek V3.2", "tier", checks.tier_sizes)
    yield cell("DeepSeek V4", "tier", checks.refused_tier)
    # Only ranks with the same KV head can divide the tokens.
    for name in ("Llama", "Qwen3", "Qwen3-MoE", "Qwen3-Next"):
        yield cell(name, "context", checks.context, num_key_value_heads=2)
    yield cell("DeepSeek V3.2", "context", checks.context)
    for name, reason in (
        ("Gemma 3", "DCP not support sliding window"),
        ("DeepSeek V4", "DCP not support sliding window"),
        ("gpt-oss", "num_heads % num_kv_heads"),  # it cannot have more ranks than KV heads
    ):
        refused = partial(checks.refused_context, reason=reason)
        yield cell(name, "context", refused, num_key_value_heads=1)


def _of_features():
    row, models = "Sparse attention", [MODELS[name] for name in _SPARSE]
    for column, title, check in (
        ("reuse", "Prefix reuse", checks.reuses),
        ("layers", "[Loading by layer](vllm.md#loading-by-layer)", checks.by_layer),
        ("fp8", "[Compression](compression.md)", checks.compressed),
    ):
        yield (row, column), Cell((row, title), check, models, "H100", BY_PATTERNS)


def _of_drafts():
    for target, method in (("Qwen3", "dspark"), ("Qwen3.5", "dflash"), ("Gemma 4", "dflash")):
        models = [drafts.with_draft(target, method)]
        yield (target, "draft-hits"), Cell(None, drafts.hits, models, "H100")
    models = [drafts.with_draft("Qwen3", "dflash")]
    yield ("Qwen3", "draft-jumps"), Cell(None, drafts.jumps, models, "H100")


CELLS = {
    ("canary", "lost"): Cell(None, canaries.lost_layers, [MODELS["DeepSeek V3.2 with MTP"]]),
    ("canary", "swapped"): Cell(None, canaries.swapped_heads, [MODELS["Qwen3.5"]]),
    ("Qwen3 with NVFP4", "gpus"): Cell(None, checks.gpus_apart, [MODELS["Qwen3 with NVFP4"]]),
    **dict([*_of_layouts(), *_of_families(), *_of_features(), *_of_drafts()]),
}
