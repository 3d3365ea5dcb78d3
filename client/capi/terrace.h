// The C interface of the Terrace client, for engines in Python, Rust, Go and C. Link it with
// -lterrace (libterrace.so). C++ programs use client/terrace.h instead.
//
//   terrace_client* client;
//   terrace_config config = TERRACE_CONFIG_INIT;
//   config.endpoints = "10.0.0.1:7410,10.0.0.2:7410";
//   if (terrace_open(&config, &client) != TERRACE_OK) puts(terrace_last_error());
//
// Rules for all calls:
// - All calls are thread-safe. They return a code: TERRACE_OK (0) or an error. terrace_last_error()
//   then has the sentence that names the cause.
// - Submitting calls never block and never use the network. They copy the description of the work,
//   borrow the data memory, and return the id of an operation.
// - Every operation completes exactly once, by its deadline, also if no node answers. The engine
//   takes completions with terrace_wait() or terrace_drain(). terrace_event_fd() is readable while
//   completions wait. After completion the operation's memory is not accessed any more.
// - The codes NOT_FOUND, DATA_LOSS, ABORTED, UNAVAILABLE and DEADLINE_EXCEEDED of a key mean that
//   the engine must compute it. If a key's code is not OK, its destination is undefined, except for
//   NOT_FOUND, which leaves it unchanged.
// - Fork before the first client opens. Otherwise the child's calls return FAILED_PRECONDITION.
// - Memory is named by its address. Only RDMA needs terrace_register() first.
// - A structure begins with its size, which its _INIT macro sets. So a program built with an older
//   header works with a newer library: missing fields have their defaults, which are zero.
// - Keys are 32 bytes each, one after the other. Times are in milliseconds. Strings end with 0, are
//   UTF-8, and are copied.
#pragma once
#include <stddef.h>
#include <stdint.h>

#include "terrace_codes.h"
#include "terrace_retention.h"

#ifdef __cplusplus
extern "C" {
#endif
#define TERRACE_API __attribute__((visibility("default")))
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

/* Changes only if a program built with an older header no longer works. */
#define TERRACE_ABI_VERSION 1
TERRACE_API uint32_t terrace_abi_version(void);
/* Of the library, such as "0.1.0". */
TERRACE_API const char* terrace_version(void);

/* The sentence of the last call in this thread that did not return TERRACE_OK, or "". Valid until
 * the thread's next call. */
TERRACE_API const char* terrace_last_error(void);

/* ---- Client ---- */

typedef struct terrace_client terrace_client;
typedef enum {
  TERRACE_AUTOMATIC = 0,
  TERRACE_TCP = 1,
  TERRACE_SHM = 2,
  TERRACE_RDMA = 3
} terrace_path;

/* The fields of ClientConfig in client/types.h. 0 or NULL: the default there. */
typedef struct {
  size_t size;
  const char* endpoints; /* control ports, separated by commas; default 127.0.0.1:7410 */
  const char* tenant;
  const char* token;
  const char* token_file;
  const char* name; /* of this client in the nodes' metrics */
  const char* cpus; /* of the data thread, such as "0-3,8" */
  const char* tls_ca_file;
  const char* tls_certificate_file;
  const char* tls_key_file;
  const char* tls_name;
  int32_t data_path;         /* terrace_path */
  uint32_t data_connections; /* 0: one for each I/O thread, from 2 to 15 */
  uint32_t open_timeout_ms;
  uint32_t default_deadline_ms;
  uint32_t operations_max;
  uint32_t poll_for_us;
  /* 0: terrace_open() succeeds also without a node, and operations miss until one answers. 1: one
   * node must answer. */
  int32_t require_node;
  const char* rates_file; /* keeps the measured speeds for terrace_estimate() */
  uint32_t io_threads;    /* that move and check bytes */
  /* For terrace_blocks.h. The device that holds the engine's KV cache: "cpu", "cuda:N", or "test",
   * which is host memory that behaves like a GPU at its worst. */
  const char* device;
  uint64_t load_ring_bytes;
  uint64_t save_ring_bytes;
  uint32_t only_endpoints; /* 1: follow_cluster is false */
  uint32_t node_patience_ms;
  int64_t copy_buffer_bytes;     /* negative: the client copies nothing between nodes */
  const char* rdma_devices;      /* such as "mlx5_0,mlx5_1:2" */
  const char* transport_options; /* such as "rdma_gid_index=3, rdma_traffic_class=106" */
  uint32_t copy_processors;
  uint32_t no_gpu_direct; /* 1: gpu_direct is false */
} terrace_config;
#define TERRACE_CONFIG_INIT \
  { .size = sizeof(terrace_config) }

/* Blocks for at most open_timeout_ms. A refused token or another protocol version is an error also
 * without require_node. */
TERRACE_API int32_t terrace_open(const terrace_config* config, terrace_client** client);
/* Ends all operations in flight as CANCELLED, and returns when their memory is not accessed any
 * more. Their results can still be taken; new operations are refused. */
TERRACE_API void terrace_close(terrace_client* client);
/* Closes and frees the client. No other call on it may run or follow. NULL: no effect. */
TERRACE_API void terrace_free(terrace_client* client);

/* Prepares memory for RDMA. Other data paths need no registration, so there the calls have no
 * effect. The memory must stay mapped until terrace_unregister() with the same address has returned
 * TERRACE_OK. Blocks for at most 30 s plus 1 s for each GiB, or open_timeout_ms if longer. */
TERRACE_API int32_t terrace_register(terrace_client* client, void* memory, uint64_t bytes);
TERRACE_API int32_t terrace_unregister(terrace_client* client, void* memory);

/* ---- Namespaces and keys ---- */

enum {
  TERRACE_F32 = 1,
  TERRACE_F16,
  TERRACE_BF16,
  TERRACE_FP8_E4M3,
  TERRACE_FP8_E5M2,
  TERRACE_INT8
};
enum { TERRACE_MHA = 1, TERRACE_GQA, TERRACE_MLA, TERRACE_SLIDING_WINDOW };

/* One layer of a chunk: LayerGeometry in base/geometry.h. */
typedef struct {
  uint16_t kv_heads;
  uint16_t head_dim;
  uint16_t v_head_dim;    /* 0: as head_dim */
  uint8_t dtype;          /* TERRACE_BF16, ... */
  uint8_t attention;      /* TERRACE_GQA, ... */
  uint32_t window_tokens; /* of a sliding window */
  int32_t alias_of;       /* an earlier layer whose KV this one shares; -1: none */
  uint32_t joined;        /* 1: K and V of a block are one plane */
} terrace_layer;

/* Everything that must be equal for two engines to exchange KV: Fingerprint in base/identity.h. */
typedef struct {
  size_t size;
  const char* model_id;
  const char* model_revision;
  const char* weights_digest;
  const char* tokenizer_digest;
  const char* engine_layout;
  const char* block_hash;
  const char* quantization;
  uint32_t tensor_parallel; /* 0: 1; also for the next two and groups */
  uint32_t pipeline_parallel;
  uint32_t context_parallel;
  uint32_t groups;
  uint32_t tokens_per_chunk;
  uint32_t layer_count; /* 0: raw objects, of any size */
  const terrace_layer* layers;
} terrace_fingerprint;
#define TERRACE_FINGERPRINT_INIT \
  { .size = sizeof(terrace_fingerprint) }

/* Opens or creates a namespace. Blocks for at most open_timeout_ms. FAILED_PRECONDITION: it exists
 * with another fingerprint; the message names the field. */
TERRACE_API int32_t terrace_open_namespace(terrace_client* client, const char* name,
                                           const terrace_fingerprint* fingerprint, uint32_t* ns);
/* Writes the key of each full chunk of `tokens` to `keys`, which must have room for
 * count / tokens_per_chunk keys. */
TERRACE_API int32_t terrace_prefix_keys(terrace_client* client, uint32_t ns, const uint32_t* tokens,
                                        size_t count, uint32_t shard, const void* extra,
                                        size_t extra_bytes, uint8_t* keys);
/* The keys of an engine's own names, each of at most 1024 bytes. `names` has them one after the
 * other, `name_bytes` their lengths. */
TERRACE_API int32_t terrace_raw_keys(terrace_client* client, uint32_t ns, const void* names,
                                     const uint32_t* name_bytes, size_t count, uint8_t* keys);

/* ---- Operations ---- */

/* 0: the default of the call, which is STORE for a put and LOAD for all others. */
typedef enum { TERRACE_LOAD = 1, TERRACE_PREFETCH = 2, TERRACE_STORE = 3 } terrace_priority;
typedef enum { TERRACE_MEMORY = 0, TERRACE_NVME = 1, TERRACE_SHARED = 2 } terrace_durability;

/* Where a lookup found a prompt, and where its new blocks belong. Opaque, and valid in other
 * processes too. An outdated place costs time, never a wrong byte. All zero: none. */
typedef struct {
  uint8_t bytes[32];
} terrace_place;

typedef struct {
  size_t size;
  uint32_t deadline_ms; /* from now; 0: the client's default */
  int32_t priority;     /* terrace_priority */
  uint64_t user_tag;    /* returned in the result */
  /* lookup, match: keep the found objects from eviction for this time, at most 60 s */
  uint32_t lease_ms;
  uint32_t uncounted; /* lookup, match, fetch: 1: not in the nodes' hit ratio */
  uint64_t lease;     /* fetch: the lease of a lookup's result */
  int32_t durability; /* put: what a result OK guarantees */
  uint32_t later;     /* put: 1: each section is read after terrace_source_ready() */
  uint64_t node;      /* use only the node with this terrace_member.id, for tools; 0: any */
  uint64_t by_object; /* fetch: 1: no layer is needed before the end; faster for small planes */
} terrace_options;
#define TERRACE_OPTIONS_INIT \
  { .size = sizeof(terrace_options) }

/* One plane of a paged KV cache: block b is the block_bytes bytes at address + b * block_stride. */
typedef struct {
  void* address;
  uint64_t block_stride;
  uint64_t block_bytes;
  uint16_t layer;
  uint16_t v_plane;     /* 1: of V; 0: of K, or of both joined */
  uint32_t block_count; /* a higher block id is refused */
} terrace_segment;

/* Bytes of an object and of the engine's memory. */
typedef struct {
  uint64_t object_offset;
  void* address;
  uint64_t bytes;
} terrace_fragment;

/* ChunkRun in client/pool_types.h. */
typedef struct {
  uint8_t key[32]; /* of its last chunk */
  int64_t first;   /* the index of its first chunk among the objects */
} terrace_run;

/* Objects to fetch or to put. Their memory is given in one of two ways:
 * - `fragments`, one after the other for each object; fragment_counts[i] belong to object i (NULL:
 *   one each);
 * - `blocks` of a paged cache, first token to last, blocks_per_object for each object. */
typedef struct {
  size_t size;
  const uint8_t* keys;
  size_t count;
  const terrace_fragment* fragments;
  const uint32_t* fragment_counts;
  const terrace_segment* segments;
  size_t segment_count;
  const uint32_t* blocks;
  uint32_t blocks_per_object;
  /* The next five only for a put: */
  uint32_t sections; /* raw objects: into how many equal parts they divide; 0: 1 */
  const void* names; /* as in terrace_raw_keys(): what terrace_list() returns; or NULL */
  const uint32_t* name_bytes;
  const uint64_t* recompute_us;       /* how long computing each object again would take; or NULL */
  const terrace_retention* retention; /* of all objects; or NULL */
  /* Of the result of their prompt's lookup. A client remembers those of its own lookups. */
  terrace_place place;
  /* For a put: the objects are consecutive blocks of a prompt, after this key; or NULL */
  const uint8_t* parent;
  const struct terrace_coding* coding; /* terrace_hot_cold.h; or NULL */
  const terrace_run* runs;             /* for terrace_blocks.h and terrace_planned.h */
  size_t run_count;
} terrace_objects;
#define TERRACE_OBJECTS_INIT \
  { .size = sizeof(terrace_objects) }

/* Which of the keys the nodes have. */
TERRACE_API int32_t terrace_lookup(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                   size_t count, const terrace_options* options, uint64_t* op);
/* How many chunks of a prefix the nodes have. `keys` has `groups` lists of `count` keys, for
 * example one per tensor-parallel rank or KV cache group. A prefix needs the last trailing[g] keys
 * of list g (0: all). trailing NULL: all keys of all lists. */
TERRACE_API int32_t terrace_match(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                  size_t count, size_t groups, const uint32_t* trailing,
                                  const terrace_options* options, uint64_t* op);
TERRACE_API int32_t terrace_fetch(terrace_client* client, uint32_t ns,
                                  const terrace_objects* objects, const terrace_options* options,
                                  uint64_t* op);
TERRACE_API int32_t terrace_put(terrace_client* client, uint32_t ns, const terrace_objects* objects,
                                const terrace_options* options, uint64_t* op);
/* Sections [first, first + count) of an object of a put with options.later can be read now. */
TERRACE_API int32_t terrace_source_ready(terrace_client* client, uint64_t op, uint32_t object,
                                         uint32_t first, uint32_t count);
/* The nodes bring the objects to DRAM for a later fetch. The result has a code for each key. */
TERRACE_API int32_t terrace_prefetch(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                     size_t count, const terrace_options* options, uint64_t* op);
TERRACE_API int32_t terrace_erase(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                  size_t count, const terrace_options* options, uint64_t* op);
/* Lists at most `limit` (<= 512) objects. `cursor`: NULL or "", then that of the last result, until
 * that is empty. */
TERRACE_API int32_t terrace_list(terrace_client* client, uint32_t ns, const char* cursor,
                                 uint32_t limit, const terrace_options* options, uint64_t* op);
/* A request used these chunks, in prefix order: eviction then removes the end of a prefix first. */
TERRACE_API void terrace_touch(terrace_client* client, uint32_t ns, const uint8_t* keys,
                               size_t count);
/* A request whose last full chunk has this key has ended after so many generated tokens. */
TERRACE_API void terrace_report_output(terrace_client* client, uint32_t ns, const uint8_t* key,
                                       uint32_t tokens);
/* Client::report_replaced(): their conversation has a later checkpoint than these objects. */
TERRACE_API void terrace_report_replaced(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                         size_t count);
/* Client::claim(): the engine's GPU holds these objects, and will save them again. */
TERRACE_API void terrace_claim(terrace_client* client, uint32_t ns, const uint8_t* keys,
                               size_t count);
/* Ends a lease. */
TERRACE_API void terrace_release(terrace_client* client, uint64_t lease);
/* Requests an early end. The operation still completes once. */
TERRACE_API void terrace_cancel(terrace_client* client, uint64_t op);

/* ---- Load or compute? ---- */

/* What a lookup found of one key. */
typedef struct {
  int32_t code;
  uint32_t tiers; /* bits: 1 HBM, 2 DRAM, 4 NVMe, 8 shared */
  uint64_t bytes;
  uint64_t load_us; /* estimate of the time to the first byte */
} terrace_key_info;

/* The fastest way to get the KV of a prompt: load the chunks [0, load) and compute the rest. */
typedef struct {
  size_t size;
  uint32_t load;
  uint64_t time_ns;    /* expected; 0: unknown */
  uint64_t compute_ns; /* expected without any load; 0: unknown */
  uint64_t load_ns;    /* terrace_estimate(): to load all stored chunks, also those behind a gap */
} terrace_plan;
#define TERRACE_PLAN_INIT \
  { .size = sizeof(terrace_plan) }

/* Client::estimate(): `infos` is what a lookup returned for the keys, in prefix order. The client
 * measures its own fetches; the engine reports its speed. Neither blocks nor uses the network.
 * prompt_tokens: also those without a key; 0: the tokens of the keys. deadline_ms: consider no load
 * that takes longer; 0: the client's default. */
TERRACE_API int32_t terrace_estimate(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                     const terrace_key_info* infos, size_t count,
                                     uint64_t prompt_tokens, uint32_t deadline_ms,
                                     terrace_plan* plan);
/* The same for a load whose other groups have `other_bytes` times the bytes of these keys. */
TERRACE_API int32_t terrace_estimate_groups(terrace_client* client, uint32_t ns,
                                            const uint8_t* keys, const terrace_key_info* infos,
                                            size_t count, uint64_t prompt_tokens,
                                            uint32_t deadline_ms, double other_bytes,
                                            terrace_plan* plan);
/* The engine computed the first `tokens` tokens of a prompt in this time, without loaded KV. */
TERRACE_API void terrace_report_compute(terrace_client* client, uint64_t tokens,
                                        uint64_t elapsed_ns);
/* Client::rates(): what this client has measured, as text for terrace_add_rates() of another client
 * of the same engine. Writes at most `capacity` bytes, with a final 0, and returns the length of
 * the whole text. */
TERRACE_API size_t terrace_rates(terrace_client* client, char* text, size_t capacity);
TERRACE_API void terrace_add_rates(terrace_client* client, const char* text);

/* ---- Layers of a fetch ---- */

/* The number n of layers, in need order, that are complete and verified for all keys. */
TERRACE_API uint32_t terrace_layers_ready(terrace_client* client, uint64_t op);
/* Blocks until `layer` is ready for every key. DEADLINE_EXCEEDED: not within timeout_ms. Another
 * error: a key is lost, or the fetch has ended without the layer. */
TERRACE_API int32_t terrace_wait_layer(terrace_client* client, uint64_t op, uint32_t layer,
                                       uint32_t timeout_ms);

/* ---- Results ---- */

typedef struct {
  uint8_t key[32];
  const void* name; /* the raw key of its put */
  size_t name_bytes;
  uint64_t bytes;
} terrace_entry;

typedef struct {
  uint64_t op;
  uint64_t user_tag;
  int32_t code;        /* the first error; NOT_FOUND only if there was no other */
  const char* message; /* "" if there is none */
  size_t count;
  const int32_t* codes;          /* one for each key; NULL for list */
  const terrace_key_info* infos; /* lookup and match: one for each key; else NULL */
  uint32_t longest;              /* match: chunks of the longest prefix */
  const uint8_t* restorable;     /* match: [i] != 0: i + 1 chunks can be restored; has `chunks` */
  size_t chunks;
  uint64_t lease;               /* lookup, match: 0 if there is none */
  const terrace_entry* entries; /* list */
  size_t entry_count;
  const char* cursor;     /* list: "" only at the end */
  uint64_t bytes;         /* delivered and verified, or stored */
  uint64_t tier_bytes[4]; /* part of `bytes` read from HBM, DRAM, NVMe, shared */
  uint64_t elapsed_ns;
  terrace_place place; /* lookup, match */
  const uint8_t* runs; /* lookup_prompt: [i] != 0: the prompt's run i is stored as a run */
  size_t run_count;
  const uint64_t* claim_stamp; /* lookup_prompt: for terrace_claim(); NULL: claim nothing */
} terrace_result;

/* The client owns the descriptor. */
TERRACE_API int terrace_event_fd(terrace_client* client);
/* Takes at most `capacity` results and returns their number. Does not block. The caller frees each
 * with terrace_result_free(). */
TERRACE_API size_t terrace_drain(terrace_client* client, terrace_result** results, size_t capacity);
/* Blocks until the operation has completed, and takes its result. DEADLINE_EXCEEDED: not within
 * timeout_ms; the operation continues. NOT_FOUND: its result was taken. */
TERRACE_API int32_t terrace_wait(terrace_client* client, uint64_t op, uint32_t timeout_ms,
                                 terrace_result** result);
TERRACE_API void terrace_result_free(terrace_result* result);

/* ---- State ---- */

typedef struct {
  size_t size;
  uint64_t operations, completed_ok, misses, expired, cancelled, failed;
  uint64_t bytes_fetched, bytes_stored, crc_failures, puts_deduplicated, reconnects;
  uint32_t nodes, nodes_up;
  uint64_t scatters, gathers, bytes_from_views; /* of terrace_blocks.h */
  uint64_t failovers, nodes_late, bytes_copied; /* with several nodes */
  uint64_t chunks_coded, chunks_exact, chunks_hot, cold_missing, cold_foreign; /* coded chunks */
  uint64_t bytes_gpu_direct; /* that RDMA moved to or from the device's memory */
  uint64_t device_fallbacks; /* fast paths of the device that are off; the log has the causes */
  uint64_t rdma_paths_up, rdma_paths_down, rdma_strict_ports; /* now */
  uint64_t rdma_paths_skipped, rdma_path_failures, rdma_paths_restored, rdma_spare_paths;
} terrace_statistics;
#define TERRACE_STATISTICS_INIT \
  { .size = sizeof(terrace_statistics) }
/* Totals since terrace_open(). */
TERRACE_API void terrace_get_statistics(terrace_client* client, terrace_statistics* statistics);

typedef struct {
  const char* endpoint; /* valid until terrace_nodes_free() */
  const char* node_id;
  const char* version;
  int32_t data_path; /* terrace_path of the session; 0: none yet */
  int32_t up;
} terrace_node;
/* The members of the cluster, at most 4096, whose number can change from call to call; or else the
 * config's endpoints in their order. The caller frees the array with terrace_nodes_free(). */
TERRACE_API size_t terrace_nodes(terrace_client* client, terrace_node** nodes);
TERRACE_API void terrace_nodes_free(terrace_node* nodes);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
