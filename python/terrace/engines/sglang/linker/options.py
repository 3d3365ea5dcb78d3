"""What "linker_extra_config" can say."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from terrace.engines.core import options as adapters
from terrace.engines.core.identity.settings import ignored_options
from terrace.engines.core.releases import ALLOW_UNTESTED
from terrace.engines.core.runs import RUN_TOKENS, RUN_TOKENS_CHECK

_CHECKS = {
    "run_tokens": RUN_TOKENS_CHECK,
    "layerwise": adapters.FLAG,
    "always_load": adapters.FLAG,
    "claims": adapters.FLAG,
    "staging_mib": adapters.whole(0, adapters.MIB_MAX),
    "load_ring_mib": adapters.whole(1, adapters.MIB_MAX),
    "test_device": adapters.TEST_DEVICE,
    ALLOW_UNTESTED: adapters.FLAG,
}
_OWN = (*_CHECKS, "ignore_options")


@dataclass(frozen=True)
class LinkerOptions:
    common: adapters.Options
    ignore_options: Sequence[str]
    run_tokens: int = RUN_TOKENS
    layerwise: bool = False
    always_load: bool = False
    claims: bool = True
    staging_mib: int = 0  # 0: by the size of the KV cache
    load_ring_mib: int = 256
    test_device: str = ""
    allow_untested_release: bool = False

    @staticmethod
    def read(given: Mapping[str, Any]) -> LinkerOptions:
        """ValueError: an option that does not exist, or a wrong value."""
        own = {name: given[name] for name in _CHECKS if name in given}
        for name, value in own.items():
            adapters.check_option(name, value, _CHECKS[name])
        common = adapters.read_options({k: v for k, v in given.items() if k not in _OWN}, _OWN)
        return LinkerOptions(common, ignored_options(given.get("ignore_options", ())), **own)
