"""The C interface for ctypes. Do not edit: tools/dev/python-abi writes it."""

# ruff: noqa: E501, I001
from ctypes import (
    POINTER,
    Structure,
    c_char_p,
    c_double,
    c_float,
    c_int,
    c_int32,
    c_int64,
    c_size_t,
    c_uint32,
    c_uint64,
    c_uint8,
    c_void_p,
)
from struct import Struct
from typing import Any


class Retention(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("priority", c_int32),
        ("pin", c_uint32),
        ("ttl_s", c_uint64),
        ("session", c_char_p),
        ("type", c_char_p),
        ("turn", c_uint32),
        ("cache_salt", c_char_p),
    ]


class Config(Structure):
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
        ("rdma_devices", c_char_p),
        ("transport_options", c_char_p),
        ("copy_processors", c_uint32),
        ("no_gpu_direct", c_uint32),
    ]


class Fingerprint(Structure):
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


class Place(Structure):
    _fields_ = [("bytes", c_uint8 * 32)]


class Options(Structure):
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


class Coding(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("form", c_int32),
        ("exact_first", c_uint32),
        ("exact_last", c_uint32),
        ("score_heads", c_uint32),
        ("score_tokens", c_uint32),
        ("scores", c_char_p),
    ]


class Objects(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("keys", c_char_p),
        ("count", c_size_t),
        ("fragments", c_char_p),
        ("fragment_counts", c_char_p),
        ("segments", c_char_p),
        ("segment_count", c_size_t),
        ("blocks", c_char_p),
        ("blocks_per_object", c_uint32),
        ("sections", c_uint32),
        ("names", c_char_p),
        ("name_bytes", c_char_p),
        ("recompute_us", c_char_p),
        ("retention", POINTER(Retention)),
        ("place", Place),
        ("parent", c_char_p),
        ("coding", POINTER(Coding)),
        ("runs", c_char_p),
        ("run_count", c_size_t),
    ]


class Plan(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("load", c_uint32),
        ("time_ns", c_uint64),
        ("compute_ns", c_uint64),
        ("load_ns", c_uint64),
    ]


class Entry(Structure):
    _fields_ = [
        ("key", c_uint8 * 32),
        ("name", c_void_p),
        ("name_bytes", c_size_t),
        ("bytes", c_uint64),
    ]


class Result(Structure):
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
        ("entries", POINTER(Entry)),
        ("entry_count", c_size_t),
        ("cursor", c_char_p),
        ("bytes", c_uint64),
        ("tier_bytes", c_uint64 * 4),
        ("elapsed_ns", c_uint64),
        ("place", Place),
        ("runs", c_void_p),
        ("run_count", c_size_t),
        ("claim_stamp", c_void_p),
    ]


class Statistics(Structure):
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
        ("bytes_gpu_direct", c_uint64),
        ("device_fallbacks", c_uint64),
        ("rdma_paths_up", c_uint64),
        ("rdma_paths_down", c_uint64),
        ("rdma_strict_ports", c_uint64),
        ("rdma_paths_skipped", c_uint64),
        ("rdma_path_failures", c_uint64),
        ("rdma_paths_restored", c_uint64),
        ("rdma_spare_paths", c_uint64),
    ]


class Node(Structure):
    _fields_ = [
        ("endpoint", c_char_p),
        ("node_id", c_char_p),
        ("version", c_char_p),
        ("data_path", c_int32),
        ("up", c_int32),
    ]


class BlockOptions(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("user_tag", c_uint64),
        ("stream", c_void_p),
        ("event", c_void_p),
        ("deadline_ms", c_uint32),
        ("by_layer", c_uint32),
        ("durability", c_int32),
        ("in_parts", c_uint64),
        ("behind", c_uint64),
        ("bytes_per_s_min", c_uint64),
    ]


class Document(Structure):
    _fields_ = [("digest", c_uint8 * 32), ("tokens", c_uint32), ("quality", c_int32)]


class Cursor(Structure):
    _fields_ = [("log", c_uint64), ("sequence", c_uint64)]


class EventBatch(Structure):
    _fields_ = [
        ("gap", c_int32),
        ("next", Cursor),
        ("events", c_void_p),
        ("count", c_size_t),
        ("namespaces", POINTER(c_char_p)),
        ("namespace_count", c_size_t),
    ]


class Bytes(Structure):
    _fields_ = [("address", c_void_p), ("count", c_size_t)]


class Scope(Structure):
    _fields_ = [("name", Bytes), ("deadline_ms", c_uint32)]


class IndexEntry(Structure):
    _fields_ = [
        ("id", c_uint64),
        ("vector", c_char_p),
        ("dimensions", c_size_t),
        ("key", Bytes),
        ("data", Bytes),
        ("ttl_ms", c_int64),
        ("worth", c_float),
    ]


class Neighbor(Structure):
    _fields_ = [
        ("id", c_uint64),
        ("similarity", c_float),
        ("uses", c_uint32),
        ("key", Bytes),
        ("data", Bytes),
        ("notes", POINTER(Bytes)),
        ("note_count", c_size_t),
    ]


class NoteCursor(Structure):
    _fields_ = [("log", c_uint64), ("sequence", c_uint64)]


class IndexReply(Structure):
    _fields_ = [
        ("neighbors", POINTER(Neighbor)),
        ("neighbor_count", c_size_t),
        ("notes", POINTER(Bytes)),
        ("note_count", c_size_t),
        ("next", NoteCursor),
        ("service", c_char_p),
    ]


class StridedPlane(Structure):
    _fields_ = [
        ("data", c_void_p),
        ("block_stride", c_uint64),
        ("token_stride", c_uint64),
        ("head_stride", c_uint64),
        ("dim_stride", c_uint64),
    ]


class RopeScatter(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("k", c_char_p),
        ("v", c_char_p),
        ("positions", c_char_p),
        ("slots", c_char_p),
        ("cos_sin", c_char_p),
        ("k_cache", StridedPlane),
        ("v_cache", StridedPlane),
        ("tokens", c_uint64),
        ("table_positions", c_uint64),
        ("heads", c_uint32),
        ("head_size", c_uint32),
        ("rotary_dim", c_uint32),
        ("blocks", c_uint32),
        ("block_tokens", c_uint32),
        ("dtype", c_int32),
        ("table_dtype", c_int32),
        ("interleaved", c_uint32),
    ]


class Selection(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("scores", c_char_p),
        ("indexes", c_void_p),
        ("candidates", c_uint32),
        ("count", c_uint32),
    ]


class Deviation(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("a", c_char_p),
        ("b", c_char_p),
        ("scores", c_void_p),
        ("tokens", c_uint64),
        ("width", c_uint64),
        ("dtype", c_int32),
    ]


class AttentionMerge(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("out_a", c_char_p),
        ("lse_a", c_char_p),
        ("out_b", c_char_p),
        ("lse_b", c_char_p),
        ("out", c_void_p),
        ("lse", c_void_p),
        ("rows", c_uint64),
        ("head_size", c_uint32),
        ("dtype", c_int32),
    ]


class Prompt(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("parts", c_char_p),
        ("part_count", c_size_t),
        ("tokens", c_uint64),
        ("seed", c_uint64),
        ("tags", POINTER(Retention)),
        ("form", c_int32),
    ]


class Member(Structure):
    _fields_ = [("node", Node), ("id", c_uint64), ("state", c_int32)]


class Names(Structure):
    _fields_ = [
        ("shards", c_char_p),
        ("shard_count", c_size_t),
        ("bytes", c_char_p),
        ("lengths", c_char_p),
        ("count", c_size_t),
        ("suffix", c_char_p),
        ("suffix_bytes", c_size_t),
    ]


class NamedPart(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("names", Names),
        ("trailing", c_uint32),
        ("first", c_uint32),
        ("claimed", c_uint32),
        ("checkpoint_blocks", c_uint32),
    ]


class NamedBlocks(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("names", Names),
        ("run_blocks", c_char_p),
        ("blocks", c_char_p),
        ("block_count", c_size_t),
        ("skipped", c_uint32),
        ("form", c_int32),
        ("exact_first", c_uint32),
        ("exact_last", c_uint32),
        ("parent", c_char_p),
        ("parent_bytes", c_size_t),
        ("retention", POINTER(Retention)),
        ("place", Place),
        ("claim_stamp", c_char_p),
    ]


class PlannedRequest(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("objects", POINTER(Objects)),
        ("infos", c_char_p),
        ("ns", c_uint32),
        ("ready", c_uint32),
        ("prompt_tokens", c_uint64),
        ("step_chunks", c_uint32),
        ("deadline_ms", c_uint32),
        ("stream", c_void_p),
        ("inputs", POINTER(Objects)),
        ("input_infos", c_char_p),
        ("input_tokens_per_s", c_double),
        ("input_ns", c_uint32),
        ("other_groups", c_char_p),
        ("other_group_count", c_size_t),
        ("other_bytes", c_double),
    ]


class Step(Structure):
    _fields_ = [("kind", c_int32), ("first", c_uint32), ("end", c_uint32)]


class PlannedReport(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("loaded", c_uint32),
        ("from_inputs", c_uint32),
        ("given_up", c_uint32),
        ("bytes", c_uint64),
        ("elapsed_ns", c_uint64),
        ("inputs_pay", c_uint32),
    ]


class TableShape(Structure):
    _fields_ = [("heads", c_uint32), ("tokens", c_uint32), ("row_bytes", c_uint32)]


class TableContents(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("shape", TableShape),
        ("bands", c_uint32),
        ("rows", c_char_p),
        ("scores", c_char_p),
        ("band_ends", c_char_p),
    ]


class RankedOptions(Structure):
    _fields_ = [
        ("size", c_size_t),
        ("deadline_ms", c_uint32),
        ("durability", c_int32),
        ("retention", POINTER(Retention)),
        ("beside", c_char_p),
        ("beside_bytes", c_size_t),
    ]


class Profile(Structure):
    _fields_ = [
        ("heads", c_uint32),
        ("tokens", c_uint32),
        ("reports", c_size_t),
        ("sum", c_void_p),
        ("max", c_void_p),
    ]


# kv_heads, head_dim, v_head_dim, dtype, attention, window_tokens, alias_of, joined
LAYER = Struct("HHHBBIiI")
# address, block_stride, block_bytes, layer, v_plane, block_count
SEGMENT = Struct("QQQHHI")
# object_offset, address, bytes
FRAGMENT = Struct("QQQ")
# key, first
RUN = Struct("32sq")
# code, tiers, bytes, load_us
KEY_INFO = Struct("iIQQ")
# ns, objects
BATCH = Struct("IQ")
# key, ns, before, after, unused
EVENT = Struct("32sIBBH")
# offset, tokens, heads, head_size, token_stride, head_stride, channel_stride, keys, dtype, first_head, first_token
CODED_PLANE = Struct("QIIIIIIIiII")
# keys, count, ns, trailing
PART = Struct("QNII")
# ns, suffix, suffix_bytes, segments, segment_count, scores, score_heads, score_tokens
SHARD = Struct("IQNQNQII")

# The types of the result and of the arguments.
FUNCTIONS: dict[str, Any] = {
    "terrace_abi_version": (c_uint32, []),
    "terrace_version": (c_char_p, []),
    "terrace_last_error": (c_char_p, []),
    "terrace_open": (c_int32, [POINTER(Config), POINTER(c_void_p)]),
    "terrace_close": (None, [c_void_p]),
    "terrace_free": (None, [c_void_p]),
    "terrace_register": (c_int32, [c_void_p, c_void_p, c_uint64]),
    "terrace_unregister": (c_int32, [c_void_p, c_void_p]),
    "terrace_open_namespace": (c_int32, [c_void_p, c_char_p, POINTER(Fingerprint), c_void_p]),
    "terrace_prefix_keys": (
        c_int32,
        [c_void_p, c_uint32, c_void_p, c_size_t, c_uint32, c_char_p, c_size_t, c_void_p],
    ),
    "terrace_raw_keys": (c_int32, [c_void_p, c_uint32, c_char_p, c_void_p, c_size_t, c_void_p]),
    "terrace_lookup": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, POINTER(Options), c_void_p],
    ),
    "terrace_match": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, c_size_t, c_void_p, POINTER(Options), c_void_p],
    ),
    "terrace_fetch": (c_int32, [c_void_p, c_uint32, POINTER(Objects), POINTER(Options), c_void_p]),
    "terrace_put": (c_int32, [c_void_p, c_uint32, POINTER(Objects), POINTER(Options), c_void_p]),
    "terrace_source_ready": (c_int32, [c_void_p, c_uint64, c_uint32, c_uint32, c_uint32]),
    "terrace_prefetch": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, POINTER(Options), c_void_p],
    ),
    "terrace_erase": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, POINTER(Options), c_void_p],
    ),
    "terrace_list": (c_int32, [c_void_p, c_uint32, c_char_p, c_uint32, POINTER(Options), c_void_p]),
    "terrace_touch": (None, [c_void_p, c_uint32, c_char_p, c_size_t]),
    "terrace_report_output": (None, [c_void_p, c_uint32, c_char_p, c_uint32]),
    "terrace_report_replaced": (None, [c_void_p, c_uint32, c_char_p, c_size_t]),
    "terrace_claim": (None, [c_void_p, c_uint32, c_char_p, c_size_t]),
    "terrace_release": (None, [c_void_p, c_uint64]),
    "terrace_cancel": (None, [c_void_p, c_uint64]),
    "terrace_estimate": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_char_p, c_size_t, c_uint64, c_uint32, POINTER(Plan)],
    ),
    "terrace_estimate_groups": (
        c_int32,
        [
            c_void_p,
            c_uint32,
            c_char_p,
            c_char_p,
            c_size_t,
            c_uint64,
            c_uint32,
            c_double,
            POINTER(Plan),
        ],
    ),
    "terrace_report_compute": (None, [c_void_p, c_uint64, c_uint64]),
    "terrace_rates": (c_size_t, [c_void_p, c_void_p, c_size_t]),
    "terrace_add_rates": (None, [c_void_p, c_char_p]),
    "terrace_layers_ready": (c_uint32, [c_void_p, c_uint64]),
    "terrace_wait_layer": (c_int32, [c_void_p, c_uint64, c_uint32, c_uint32]),
    "terrace_event_fd": (c_int, [c_void_p]),
    "terrace_drain": (c_size_t, [c_void_p, POINTER(POINTER(Result)), c_size_t]),
    "terrace_wait": (c_int32, [c_void_p, c_uint64, c_uint32, POINTER(POINTER(Result))]),
    "terrace_result_free": (None, [POINTER(Result)]),
    "terrace_get_statistics": (None, [c_void_p, POINTER(Statistics)]),
    "terrace_nodes": (c_size_t, [c_void_p, POINTER(POINTER(Node))]),
    "terrace_nodes_free": (None, [POINTER(Node)]),
    "terrace_open_runs": (c_int32, [c_void_p, c_uint32, c_uint32, c_void_p]),
    "terrace_load_blocks": (
        c_int32,
        [c_void_p, c_char_p, c_size_t, POINTER(BlockOptions), c_void_p],
    ),
    "terrace_save_blocks": (
        c_int32,
        [c_void_p, c_char_p, c_size_t, POINTER(BlockOptions), c_void_p],
    ),
    "terrace_blocks_gathered": (c_int32, [c_void_p, c_uint64]),
    "terrace_copy_blocks": (c_int32, [c_void_p, c_char_p, c_void_p, POINTER(BlockOptions)]),
    "terrace_device_name": (c_char_p, [c_void_p]),
    "terrace_document_root": (None, [c_void_p, c_size_t, c_char_p, c_size_t, POINTER(Document)]),
    "terrace_document_behind": (
        None,
        [POINTER(Document), c_void_p, c_uint32, c_int32, POINTER(Document)],
    ),
    "terrace_open_documents": (c_int32, [c_void_p, c_char_p, POINTER(Fingerprint), c_void_p]),
    "terrace_document_keys": (c_int32, [c_void_p, c_uint32, POINTER(Document), c_uint32, c_void_p]),
    "terrace_document_anchors": (
        c_int32,
        [c_void_p, c_uint32, POINTER(Document), c_void_p, c_uint32, c_void_p, c_void_p, c_void_p],
    ),
    "terrace_events_open": (c_int32, [c_void_p, c_char_p, POINTER(c_void_p)]),
    "terrace_events_read": (c_int32, [c_void_p, Cursor, c_uint32, POINTER(POINTER(EventBatch))]),
    "terrace_event_batch_free": (None, [POINTER(EventBatch)]),
    "terrace_events_close": (None, [c_void_p]),
    "terrace_events_free": (None, [c_void_p]),
    "terrace_open_coded_namespace": (
        c_int32,
        [c_void_p, c_char_p, POINTER(Fingerprint), c_char_p, c_size_t, c_void_p],
    ),
    "terrace_erase_chunks": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, POINTER(Options), c_void_p],
    ),
    "terrace_prefetch_chunks": (
        c_int32,
        [c_void_p, c_uint32, c_char_p, c_size_t, c_int32, POINTER(Options), c_void_p],
    ),
    "terrace_cold_keys": (None, [c_char_p, c_size_t, c_void_p]),
    "terrace_index_open": (c_int32, [c_void_p, c_char_p, POINTER(c_void_p)]),
    "terrace_index_free": (None, [c_void_p]),
    "terrace_index_add": (c_int32, [c_void_p, POINTER(Scope), POINTER(IndexEntry), c_size_t]),
    "terrace_index_add_for": (
        c_int32,
        [c_void_p, POINTER(Scope), c_char_p, POINTER(IndexEntry), c_size_t],
    ),
    "terrace_index_search": (
        c_int32,
        [c_void_p, POINTER(Scope), c_void_p, c_size_t, c_uint32, POINTER(POINTER(IndexReply))],
    ),
    "terrace_index_update": (c_int32, [c_void_p, POINTER(Scope), c_uint64, c_int32, Bytes, Bytes]),
    "terrace_index_read_notes": (
        c_int32,
        [c_void_p, POINTER(Scope), NoteCursor, POINTER(POINTER(IndexReply))],
    ),
    "terrace_index_remove": (c_int32, [c_void_p, POINTER(Scope), c_void_p, c_size_t, c_void_p]),
    "terrace_index_clear": (c_int32, [c_void_p, POINTER(Scope), c_void_p]),
    "terrace_index_service_of": (c_int32, [c_void_p, POINTER(Scope), POINTER(POINTER(IndexReply))]),
    "terrace_index_reply_free": (None, [POINTER(IndexReply)]),
    "terrace_load_kernels": (c_int32, [c_int32]),
    "terrace_scatter_with_rope": (c_int32, [POINTER(RopeScatter), c_int32, c_void_p]),
    "terrace_select_highest": (c_int32, [POINTER(Selection), c_int32, c_void_p]),
    "terrace_score_deviation": (c_int32, [POINTER(Deviation), c_int32, c_void_p]),
    "terrace_merge_attention": (c_int32, [POINTER(AttentionMerge), c_int32, c_void_p]),
    "terrace_lookup_prompt": (c_int32, [c_void_p, POINTER(Prompt), POINTER(Options), c_void_p]),
    "terrace_members": (c_size_t, [c_void_p, POINTER(POINTER(Member))]),
    "terrace_members_free": (None, [POINTER(Member)]),
    "terrace_lookup_named": (
        c_int32,
        [
            c_void_p,
            POINTER(Prompt),
            POINTER(POINTER(NamedPart)),
            c_size_t,
            POINTER(Place),
            POINTER(Options),
            c_void_p,
        ],
    ),
    "terrace_load_named": (
        c_int32,
        [c_void_p, POINTER(POINTER(NamedBlocks)), c_size_t, POINTER(BlockOptions), c_void_p],
    ),
    "terrace_save_named": (
        c_int32,
        [c_void_p, POINTER(POINTER(NamedBlocks)), c_size_t, POINTER(BlockOptions), c_void_p],
    ),
    "terrace_planned_estimate": (c_int32, [c_void_p, POINTER(PlannedRequest), POINTER(Plan)]),
    "terrace_planned_start": (c_int32, [c_void_p, POINTER(PlannedRequest), POINTER(c_void_p)]),
    "terrace_planned_poll": (None, [c_void_p, POINTER(Step)]),
    "terrace_planned_finish": (c_int32, [c_void_p, POINTER(PlannedReport)]),
    "terrace_ranked_open": (c_int32, [c_void_p, c_char_p, POINTER(Fingerprint), POINTER(c_void_p)]),
    "terrace_ranked_free": (None, [c_void_p]),
    "terrace_ranked_put": (
        c_int32,
        [c_void_p, c_char_p, c_size_t, POINTER(TableContents), POINTER(RankedOptions)],
    ),
    "terrace_ranked_find": (
        c_int32,
        [
            c_void_p,
            c_char_p,
            c_size_t,
            POINTER(RankedOptions),
            POINTER(c_void_p),
            POINTER(TableShape),
            c_void_p,
        ],
    ),
    "terrace_table_free": (None, [c_void_p]),
    "terrace_table_budget": (None, [c_void_p, c_double, c_void_p]),
    "terrace_table_fetch": (
        c_int32,
        [c_void_p, c_void_p, c_size_t, c_void_p, c_void_p, POINTER(RankedOptions), c_void_p],
    ),
    "terrace_table_fetch_rows": (
        c_int32,
        [c_void_p, c_void_p, c_size_t, c_void_p, POINTER(RankedOptions), c_void_p],
    ),
    "terrace_table_prefetch": (c_int32, [c_void_p, POINTER(RankedOptions)]),
    "terrace_table_erase": (c_int32, [c_void_p, POINTER(RankedOptions)]),
    "terrace_ranked_report": (
        c_int32,
        [
            c_void_p,
            c_char_p,
            c_size_t,
            c_uint64,
            POINTER(TableShape),
            c_void_p,
            POINTER(RankedOptions),
        ],
    ),
    "terrace_ranked_profile": (
        c_int32,
        [c_void_p, c_char_p, c_size_t, POINTER(RankedOptions), POINTER(POINTER(Profile))],
    ),
    "terrace_profile_free": (None, [POINTER(Profile)]),
    "terrace_page_bounds": (
        c_int32,
        [POINTER(TableShape), c_int32, c_char_p, c_uint32, c_void_p, c_size_t],
    ),
}
