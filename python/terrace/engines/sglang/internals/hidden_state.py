"""Whether an engine keeps state for its pages outside its pools, which no load would restore.

SGLang refuses HiCache for such an engine, but lets a linker start.
"""

from __future__ import annotations

import re
from typing import Any

from terrace.engines.core.callers import find_in_callers
from terrace.engines.core.features import Refusal
from terrace.engines.sglang.internals import identity

_KNOWN_DRAFTS = (None, "EAGLE", "EAGLE3", "NGRAM")
# The ends of the names of the options for diffusion models and for megakernels.
_REFUSED_OPTIONS = ("dllm_algorithm", "_megakernel", "_monokernel", "model_forward_backend")


class _WithHiCache:
    """SGLang's options, as its checks of models read them."""

    def __init__(self, options: Any) -> None:
        self._options = options
        resolved = getattr(options, "_resolved_overrides", None) or ()
        self._resolved_overrides = [*resolved, ("terrace", {"enable_hierarchical_cache": True})]

    def __getattr__(self, name: str) -> Any:
        return getattr(self._options, name)


def check_engine(server_args: Any) -> None:
    """Call it while SGLang attaches the linker. Raises Refusal."""
    for name, value in identity.all_options().items():
        is_other_draft = name == "speculative_algorithm" and value not in _KNOWN_DRAFTS
        if is_other_draft or (value and name.endswith(_REFUSED_OPTIONS)):
            raise Refusal(f"the linker does not support {name} = {value}")
    if (scheduler := find_in_callers("self", "tp_worker", "model_config")) is not None:
        check_model(server_args, scheduler.model_config.hf_config)


def check_model(server_args: Any, config: Any) -> None:
    """`config`: of transformers. Raises Refusal."""
    from sglang.srt.arg_groups.overrides import collect_model_override_declarations

    try:
        collect_model_override_declarations(
            config.architectures[0], _WithHiCache(server_args), config
        )
    except (ValueError, AssertionError) as error:
        # These checks have passed for the user's options, and may object to the resolved ones.
        if re.search("hierarchical|hicache", str(error), re.IGNORECASE):
            raise Refusal(f"SGLang cannot restore this model's KV: {error}") from error
