"""The C interface of libterrace.so (client/capi/terrace.h) for ctypes.

Buffers of numbers cross it as array.array or bytes. A ctypes array type for each length would stay
in memory for ever.
"""

import ctypes
import os
import pathlib
from collections.abc import Mapping, Sequence
from ctypes import (
    POINTER,
    c_char_p,
    c_int,
    c_int32,
    c_int64,
    c_size_t,
    c_uint8,
    c_uint32,
    c_uint64,
    c_void_p,
)
from typing import Any

from terrace.errors import Error, Status

ABI_VERSION = 1
KEY_BYTES = 32
KEYS_PER_REQUEST_MAX = 512  # kKeysPerRequestMax in base/limits.h
PROMPT_KEYS_MAX, PROMPT_PARTS_MAX = 1 << 20, 1024  # client/prompt_types.h
PlaceBytes = c_uint8 * 32  # terrace_place


class Config(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("endpoints", c_char_p),
        ("tenant", c_char_p),
        ("token", c_char_p),
        ("token_file", c_char_p),
        ("name", c_char_p),
        ("cpus", c_char_p),
        ("tls_ca_file", c_char_p),
        ("tls_certificate_file", c_char_p),
        ("tls_key_file", c_char_p),
        ("tls_name", c_char_p),
        ("data_path", c_int32),
        ("data_connections", c_uint32),
        ("open_timeout_ms", c_uint32),
        ("default_deadline_ms", c_uint32),
        ("operations_max", c_uint32),
        ("poll_for_us", c_uint32),
        ("require_node", c_int32),
        ("rates_file", c_char_p),
        ("io_threads", c_uint32),
        ("device", c_char_p),
        ("load_ring_bytes", c_uint64),
        ("save_ring_bytes", c_uint64),
        ("only_endpoints", c_uint32),
        ("node_patience_ms", c_uint32),
        ("copy_buffer_bytes", c_int64),
    ]


class Fingerprint(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("model_id", c_char_p),
        ("model_revision", c_char_p),
        ("weights_digest", c_char_p),
        ("tokenizer_digest", c_char_p),
        ("engine_layout", c_char_p),
        ("block_hash", c_char_p),
        ("quantization", c_char_p),
        ("tensor_parallel", c_uint32),
        ("pipeline_parallel", c_uint32),
        ("context_parallel", c_uint32),
        ("groups", c_uint32),
        ("tokens_per_chunk", c_uint32),
        ("layer_count", c_uint32),
        ("layers", c_char_p),
    ]


class Options(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("deadline_ms", c_uint32),
        ("priority", c_int32),
        ("user_tag", c_uint64),
        ("lease_ms", c_uint32),
        ("uncounted", c_uint32),
        ("lease", c_uint64),
        ("durability", c_int32),
        ("later", c_uint32),
        ("node", c_uint64),
        ("by_object", c_uint64),
    ]


class Retention(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("priority", c_int32),
        ("pin", c_uint32),
        ("ttl_s", c_uint64),
        ("session", c_char_p),
        ("type", c_char_p),
        ("turn", c_uint32),
    ]


class Coding(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("form", c_int32),
        ("exact_first", c_uint32),
        ("exact_last", c_uint32),
        ("score_heads", c_uint32),
        ("score_tokens", c_uint32),
        ("scores", c_void_p),
    ]


class Objects(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("keys", c_char_p),
        ("count", c_size_t),
        ("fragments", c_void_p),
        ("fragment_counts", c_void_p),
        ("segments", c_char_p),
        ("segment_count", c_size_t),
        ("blocks", c_void_p),
        ("blocks_per_object", c_uint32),
        ("sections", c_uint32),
        ("names", c_char_p),
        ("name_bytes", c_void_p),
        ("recompute_us", c_void_p),
        ("retention", POINTER(Retention)),
        ("place", PlaceBytes),
        ("parent", c_char_p),
        ("coding", POINTER(Coding)),
    ]


class Prompt(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("parts", c_char_p),
        ("part_count", c_size_t),
        ("tokens", c_uint64),
        ("seed", c_uint64),
        ("tags", POINTER(Retention)),
        ("form", c_int32),
    ]


class BlockOptions(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("user_tag", c_uint64),
        ("stream", c_void_p),
        ("event", c_void_p),
        ("deadline_ms", c_uint32),
        ("by_layer", c_uint32),
        ("durability", c_int32),
    ]


class ResultStruct(ctypes.Structure):
    _fields_ = [
        ("op", c_uint64),
        ("user_tag", c_uint64),
        ("code", c_int32),
        ("message", c_char_p),
        ("count", c_size_t),
        ("codes", c_void_p),
        ("infos", c_void_p),
        ("longest", c_uint32),
        ("restorable", c_void_p),
        ("chunks", c_size_t),
        ("lease", c_uint64),
        ("entries", c_void_p),
        ("entry_count", c_size_t),
        ("cursor", c_char_p),
        ("bytes", c_uint64),
        ("tier_bytes", c_uint64 * 4),
        ("elapsed_ns", c_uint64),
        ("place", PlaceBytes),
    ]


class Entry(ctypes.Structure):
    _fields_ = [
        ("key", c_uint8 * KEY_BYTES),
        ("name", c_void_p),
        ("name_bytes", c_size_t),
        ("bytes", c_uint64),
    ]


class Plan(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("load", c_uint32),
        ("time_ns", c_uint64),
        ("compute_ns", c_uint64),
    ]


class Statistics(ctypes.Structure):
    _fields_ = [
        ("size", c_size_t),
        ("operations", c_uint64),
        ("completed_ok", c_uint64),
        ("misses", c_uint64),
        ("expired", c_uint64),
        ("cancelled", c_uint64),
        ("failed", c_uint64),
        ("bytes_fetched", c_uint64),
        ("bytes_stored", c_uint64),
        ("crc_failures", c_uint64),
        ("puts_deduplicated", c_uint64),
        ("reconnects", c_uint64),
        ("nodes", c_uint32),
        ("nodes_up", c_uint32),
        ("scatters", c_uint64),
        ("gathers", c_uint64),
        ("bytes_from_views", c_uint64),
        ("failovers", c_uint64),
        ("nodes_late", c_uint64),
        ("bytes_copied", c_uint64),
        ("chunks_coded", c_uint64),
        ("chunks_exact", c_uint64),
        ("chunks_hot", c_uint64),
        ("cold_missing", c_uint64),
        ("cold_foreign", c_uint64),
    ]


class Node(ctypes.Structure):
    _fields_ = [
        ("endpoint", c_char_p),
        ("node_id", c_char_p),
        ("version", c_char_p),
        ("data_path", c_int32),
        ("up", c_int32),
    ]


class Member(ctypes.Structure):
    _fields_ = [("node", Node), ("id", c_uint64), ("state", c_int32)]


_OP = POINTER(c_uint64)
_RESULT = POINTER(ResultStruct)
_SUBMIT_KEYS = (c_int32, [c_void_p, c_uint32, c_char_p, c_size_t, POINTER(Options), _OP])
_SUBMIT_OBJECTS = (c_int32, [c_void_p, c_uint32, POINTER(Objects), POINTER(Options), _OP])
_SUBMIT_BLOCKS = (c_int32, [c_void_p, c_char_p, c_size_t, POINTER(BlockOptions), _OP])
# name without "terrace_" -> result, arguments
_FUNCTIONS: dict[str, Any] = {
    "abi_version": (c_uint32, []),
    "version": (c_char_p, []),
    "last_error": (c_char_p, []),
    "open": (c_int32, [POINTER(Config), POINTER(c_void_p)]),
    "close": (None, [c_void_p]),
    "free": (None, [c_void_p]),
    "register": (c_int32, [c_void_p, c_void_p, c_uint64]),
    "unregister": (c_int32, [c_void_p, c_void_p]),
    "open_namespace": (c_int32, [c_void_p, c_char_p, POINTER(Fingerprint), POINTER(c_uint32)]),
    "prefix_keys": (
        c_int32,
        [c_void_p, c_uint32, c_void_p, c_size_t, c_uint32, c_char_p, c_size_t, c_void_p],
    ),
    "raw_keys": (c_int32, [c_void_p, c_uint32, c_char_p, c_void_p, c_size_t, c_void_p]),
    "lookup": _SUBMIT_KEYS,
    "prefetch": _SUBMIT_KEYS,
    "erase": _SUBMIT_KEYS,
    "match": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, c_size_t, c_void_p, POINTER(Options), _OP],
    ),
    "lookup_prompt": (c_int32, [c_void_p, POINTER(Prompt), POINTER(Options), _OP]),
    "fetch": _SUBMIT_OBJECTS,
    "put": _SUBMIT_OBJECTS,
    "source_ready": (c_int32, [c_void_p, c_uint64, c_uint32, c_uint32, c_uint32]),
    "list": (c_int32, [c_void_p, c_uint32, c_char_p, c_uint32, POINTER(Options), _OP]),
    "touch": (None, [c_void_p, c_uint32, c_char_p, c_size_t]),
    "report_output": (None, [c_void_p, c_uint32, c_char_p, c_uint32]),
    "load_blocks": _SUBMIT_BLOCKS,
    "save_blocks": _SUBMIT_BLOCKS,
    "blocks_gathered": (c_int32, [c_void_p, c_uint64]),
    "copy_blocks": (c_int32, [c_void_p, c_char_p, c_void_p, POINTER(BlockOptions)]),
    "device_name": (c_char_p, [c_void_p]),
    "release": (None, [c_void_p, c_uint64]),
    "cancel": (None, [c_void_p, c_uint64]),
    "estimate": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_char_p, c_size_t, c_uint64, c_uint32, POINTER(Plan)],
    ),
    "report_compute": (None, [c_void_p, c_uint64, c_uint64]),
    "rates": (c_size_t, [c_void_p, c_void_p, c_size_t]),
    "add_rates": (None, [c_void_p, c_char_p]),
    "layers_ready": (c_uint32, [c_void_p, c_uint64]),
    "wait_layer": (c_int32, [c_void_p, c_uint64, c_uint32, c_uint32]),
    "event_fd": (c_int, [c_void_p]),
    "drain": (c_size_t, [c_void_p, c_void_p, c_size_t]),
    "wait": (c_int32, [c_void_p, c_uint64, c_uint32, POINTER(_RESULT)]),
    "result_free": (None, [_RESULT]),
    "get_statistics": (None, [c_void_p, POINTER(Statistics)]),
    "nodes": (c_size_t, [c_void_p, POINTER(POINTER(Node))]),
    "nodes_free": (None, [POINTER(Node)]),
    "members": (c_size_t, [c_void_p, POINTER(POINTER(Member))]),
    "members_free": (None, [POINTER(Member)]),
}


def _declare(library: ctypes.CDLL, functions: Mapping[str, Any]) -> None:
    for name, (result, arguments) in functions.items():
        function = getattr(library, f"terrace_{name}")
        function.restype, function.argtypes = result, arguments


def _load() -> ctypes.CDLL:
    # TERRACE_LIBRARY names another build, for tests.
    path = os.environ.get("TERRACE_LIBRARY")
    library = ctypes.CDLL(path or str(pathlib.Path(__file__).parent / "lib" / "libterrace.so.1"))
    _declare(library, _FUNCTIONS)
    version = library.terrace_abi_version()
    if version != ABI_VERSION:
        raise ImportError(f"{library._name} has interface version {version}; {ABI_VERSION} needed")
    return library


LIBRARY = _load()


def declare(functions: Mapping[str, Any]) -> None:
    """For the module of another C header: adds its functions, in the form of _FUNCTIONS."""
    _declare(LIBRARY, functions)
    _FUNCTIONS.update(functions)


def check(code: int) -> None:
    """Raises the error of a call that returned `code`."""
    if code != 0:
        raise Error(Status(code), LIBRARY.terrace_last_error().decode(errors="replace"))


def number_of(what: str, value: str, names: Sequence[str]) -> int:
    """The number that C has for one of its names."""
    if value not in names:
        raise ValueError(f'{what} "{value}": one of {", ".join(names)}')
    return names.index(value)
