"""Lets vLLM compile a model with Inductor, as it does on a GPU by default."""

import os
import pathlib

from host_platform import nothing


def install(config):
    """In a worker, before it makes the model. vLLM's small functions stay uncompiled, because they
    are imported by now."""
    from torch._inductor import codecache
    from torch._inductor import config as inductor
    from vllm.compilation.passes.utility.fix_functionalization import FixFunctionalizationPass

    os.environ.pop("TORCHDYNAMO_DISABLE", None)
    inductor.compile_threads = 1
    # vLLM sets this list only on a platform with CUDA graphs.
    config.compilation_config.compile_sizes = config.compilation_config.compile_sizes or []
    # It removes copies around vLLM's CUDA operators, which are not loaded.
    FixFunctionalizationPass.__call__ = nothing
    # vLLM gives each configuration a folder of its own, so equal kernels would be compiled again.
    home = pathlib.Path(os.environ.get("XDG_CACHE_HOME") or pathlib.Path.home() / ".cache")
    codecache.cache_dir = lambda: str(home / "terrace/inductor")
