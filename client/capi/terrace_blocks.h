// Blocks of a paged KV cache in the memory of terrace_config.device, which may be a GPU. The rules
// of terrace.h hold, and client/terrace.h describes the same calls in full. They take any number of
// keys, need no terrace_register(), and never wait for the engine's stream.
#pragma once
#include "terrace.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

/* Chunks of one namespace. `objects` has segments, whose addresses are the device's, and blocks. A
 * plane whose blocks are not contiguous has several segments, in the order of the object's bytes.
 */
typedef struct {
  uint32_t ns;
  const terrace_objects* objects;
} terrace_batch;

typedef struct {
  size_t size;
  uint64_t user_tag;
  void* stream;         /* a cudaStream_t: the device touches the blocks after its work so far */
  void* event;          /* a recorded cudaEvent_t, in place of the stream; or NULL */
  uint32_t deadline_ms; /* of waiting for the nodes; 0: the client's default */
  uint32_t by_layer;    /* load: 1: first layers first, for terrace_wait_layer() */
  int32_t durability;   /* save */
  uint64_t in_parts;    /* save: 1: waits for room in the ring, so it may have any size */
  uint64_t behind;      /* load: it asks the nodes when this earlier load has its answers; or 0 */
  /* load: it goes on beyond the deadline while the nodes deliver at this rate; or 0 */
  uint64_t bytes_per_s_min;
} terrace_block_options;
#define TERRACE_BLOCK_OPTIONS_INIT \
  { .size = sizeof(terrace_block_options) }

/* Client::open_runs(): so many consecutive chunks of `ns` can be one object of namespace `runs`. */
TERRACE_API int32_t terrace_open_runs(terrace_client* client, uint32_t ns, uint32_t chunks,
                                      uint32_t* runs);
/* The result has one code for each key, batch after batch. After it, any stream sees the bytes. */
TERRACE_API int32_t terrace_load_blocks(terrace_client* client, const terrace_batch* batches,
                                        size_t count, const terrace_block_options* options,
                                        uint64_t* op);
/* Without in_parts, keys that find no room in the save ring get RESOURCE_EXHAUSTED. */
TERRACE_API int32_t terrace_save_blocks(terrace_client* client, const terrace_batch* batches,
                                        size_t count, const terrace_block_options* options,
                                        uint64_t* op);
/* 1: the device has read the blocks of the save, so the engine may change them. Not valid after the
 * result was taken. */
TERRACE_API int32_t terrace_blocks_gathered(terrace_client* client, uint64_t op);
/* For a self-test: copies the blocks of the batch's one object through the save ring to the blocks
 * `to`. Needs neither a key nor a node. Blocks until the device is done. */
TERRACE_API int32_t terrace_copy_blocks(terrace_client* client, const terrace_batch* from,
                                        const uint32_t* to, const terrace_block_options* options);
/* For logs, such as "cuda:0 NVIDIA H100"; "" without a device. Valid until terrace_free(). */
TERRACE_API const char* terrace_device_name(terrace_client* client);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
