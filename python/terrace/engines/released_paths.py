"""The module paths that launch lines and programs of earlier releases use.

An import of such a path, or of one below it, gives the same module object as today's path.
"""

from __future__ import annotations

import importlib
import importlib.abc
import importlib.util
import sys
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from types import CodeType, ModuleType

_PACKAGE = "terrace.engines."
_IN_CORE = (
    "batch", "callers", "coded_store", "documents", "engine_client", "engine_store", "features",
    "guard", "host_blocks", "host_watch", "identity", "late_nodes", "layout", "options", "prompts",
    "runs", "self_test", "transformers_names", "warnings",
)  # fmt: skip
_IN_VLLM = ("connector", "hashes", "internals", "plugin", "retention", "tier")
_IN_SGLANG = ("internals", "linker")
# By the released name in this package.
_PATHS = {
    **{name: f"{_PACKAGE}core.{name}" for name in _IN_CORE},
    **{f"vllm_{name}": f"{_PACKAGE}vllm.{name}" for name in _IN_VLLM},
    **{f"sglang_{name}": f"{_PACKAGE}sglang.{name}" for name in _IN_SGLANG},
    "vllm_demo": "terrace.evaluation.demos.prefix",
    "fleet_demo": "terrace.evaluation.demos.fleet",
    "hot_cold_demo": "terrace.evaluation.demos.hot_cold",
}


class _Loader(importlib.abc.Loader):
    def __init__(self, current: ModuleSpec) -> None:
        self._current = current

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = importlib.import_module(self._current.name)

    def get_code(self, _name: str) -> CodeType | None:
        """For python -m."""
        loader = self._current.loader
        if not isinstance(loader, importlib.abc.InspectLoader):
            return None
        return loader.get_code(self._current.name)


class _Finder(importlib.abc.MetaPathFinder):
    def find_spec(
        self, fullname: str, _path: Sequence[str] | None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        name, dot, below = fullname.removeprefix(_PACKAGE).partition(".")
        if not fullname.startswith(_PACKAGE) or name not in _PATHS:
            return None
        if __name__ not in sys.modules:  # the process has changed to another release of the package
            return None
        current = importlib.util.find_spec(_PATHS[name] + dot + below)
        if current is None:
            return None
        return ModuleSpec(fullname, _Loader(current), origin=current.origin)


def install() -> None:
    """The finder comes first, or Python would run a module below a released package again."""
    sys.meta_path.insert(0, _Finder())
