"""Prepares Triton's interpreter for vLLM, mostly so that it does no work twice."""

import functools
import types

import numpy as np
from triton.runtime import interpreter

from host_platform import nothing


def _multiply(builder, left, right):
    """The interpreter would multiply the bits of bfloat16 as integers."""
    if not left.dtype.scalar.is_bf16():
        return builder.binary_op(left, right, np.multiply)
    wide = [(each.data.astype(np.uint32) << 16).view(np.float32) for each in (left, right)]
    bits = (np.multiply(*wide).view(np.uint32) + 0x8000) >> 16
    return interpreter.TensorHandle(bits.astype(np.uint16), left.dtype.scalar)


def install():
    interpreter.InterpreterBuilder.create_fmul = _multiply
    object.__setattr__(interpreter.interpreter_builder.options, "sanitize_overflow", False)
    # It would copy the whole storage of each argument onto itself.
    interpreter.GridExecutor._restore_args_dev = nothing
    # It would replace all functions of the language for each call, and restore them afterwards.
    patch, patched = interpreter._patch_lang, set()

    def patch_once(function):
        if function.__module__ not in patched:
            patched.add(function.__module__)
            patch(function)
        return types.SimpleNamespace(restore=nothing)

    interpreter._patch_lang = patch_once
    by_type, find = {}, interpreter._get_np_dtype

    def numpy_type(kind):
        name = kind.scalar.name
        return by_type[name] if name in by_type else by_type.setdefault(name, find(kind))

    interpreter._get_np_dtype = numpy_type
    # Only the replay of a compiled kernel needs the numbers of its constant arguments.
    interpreter.InterpretedFunction.constexprs = ()
    # The grid function of the state layers' kernel changes its argument.
    interpreter.InterpretedFunction.__getitem__ = lambda kernel, grid: functools.partial(
        kernel.run, grid=(lambda given: grid(dict(given))) if callable(grid) else grid, warmup=False
    )
