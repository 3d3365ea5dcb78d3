"""The arguments of Client.lookup_prompt()."""

from __future__ import annotations

import ctypes
from collections.abc import Sequence
from dataclasses import dataclass

from terrace import _abi
from terrace._library import KEY_BYTES
from terrace.batching import count_keys
from terrace.namespace import Namespace
from terrace.retention import Retention


@dataclass(frozen=True)
class Part:
    """The keys of a prompt on one rank and in one KV cache group, first block to last."""

    namespace: Namespace
    keys: bytes
    trailing: int = 0  # a prefix needs only its last so many keys; 0: all


def pack_prompt(
    parts: Sequence[Part], tokens: int, seed: int, tags: Retention | None
) -> _abi.Prompt:
    """A terrace_prompt that keeps alive what it points to."""
    for name, number in (("prompt_tokens", tokens), ("seed", seed)):
        if not 0 <= number < 1 << 64:
            raise ValueError(f"{name} is {number}; it must be from 0 to 2**64 - 1")
    keys = ctypes.c_char_p(b"".join(part.keys for part in parts))
    address, packed = ctypes.c_size_t.from_buffer(keys).value, []
    for part in parts:
        if not 0 <= part.trailing < 1 << 32:
            raise ValueError(f"trailing is {part.trailing}; it must be from 0 to 2**32 - 1")
        count = count_keys(part.keys)
        packed.append(_abi.PART.pack(address, count, part.namespace.id, part.trailing))
        address += count * KEY_BYTES
    prompt = _abi.Prompt(ctypes.sizeof(_abi.Prompt), b"".join(packed), len(parts), tokens, seed)
    if tags is not None:
        prompt.tags = ctypes.pointer(tags.to_c())
    prompt.keep = keys
    return prompt
