"""Empty stand-ins for the packages of GPU kernels that `pip install vllm` brings. vLLM skips the
backends whose package it cannot import, and FlashInfer alone would take 700 MB."""

import importlib.machinery
import sys
import types
from unittest import mock

_PACKAGES = ("flashinfer", "tilelang", "cutlass", "quack", "cuda", "vllm.vllm_flash_attn.cute")


class _Module(types.ModuleType):
    def __getattr__(self, name):
        if name.startswith("__"):
            raise AttributeError(name)
        if name.endswith("_bytes"):  # of a workspace
            return lambda *_, **__: 8
        return vars(self).setdefault(name, mock.MagicMock(name=f"{self.__name__}.{name}"))


class _Importer:
    def find_spec(self, name, *_):
        if any(f"{name}.".startswith(f"{each}.") for each in _PACKAGES):
            return importlib.machinery.ModuleSpec(name, self, is_package=True)
        return None

    def create_module(self, spec):
        return _Module(spec.name)

    def exec_module(self, module):
        pass


def install():
    import tvm_ffi  # noqa: F401 (it would take the stand-in for cuda to be real)

    sys.meta_path.insert(0, _Importer())
