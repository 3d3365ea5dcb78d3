// Lookups, loads and saves of blocks that the engine names once, for all shards. The rules of
// terrace_blocks.h and terrace_prompt.h hold, and client/named_types.h describes the values in
// full. The key of a block is that of its name, the suffix of its part or batch, and the suffix of
// the shard. The calls copy their arguments. A thread of the client derives the keys.
#pragma once
#include "terrace_blocks.h"
#include "terrace_prompt.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

typedef struct {
  uint32_t ns;
  const void* suffix;
  size_t suffix_bytes;
  const terrace_segment* segments; /* for a load or a save */
  size_t segment_count;
  const float* scores; /* for a save: [block][head][token]; or NULL */
  uint32_t score_heads, score_tokens;
} terrace_shard;

/* Names in all shards of one KV cache group. */
typedef struct {
  const terrace_shard* shards;
  size_t shard_count;
  const void* bytes;       /* of the names, one after the other */
  const uint32_t* lengths; /* of each name, in bytes */
  size_t count;
  const void* suffix;
  size_t suffix_bytes;
} terrace_names;

typedef struct {
  size_t size;
  terrace_names names; /* of each block */
  uint32_t trailing;
  uint32_t first;
  uint32_t claimed;           /* its first blocks, which the engine holds under terrace_claim() */
  uint32_t checkpoint_blocks; /* as NamedPart::checkpoint_blocks in named_types.h */
} terrace_named_part;
#define TERRACE_NAMED_PART_INIT \
  { .size = sizeof(terrace_named_part) }

typedef struct {
  size_t size;
  terrace_names names;        /* of each object */
  const uint32_t* run_blocks; /* of each object; 0: it is a single block */
  const uint32_t* blocks;
  size_t block_count;
  uint32_t skipped;
  int32_t form; /* terrace_hot_cold.h */
  uint32_t exact_first, exact_last;
  const void* parent; /* a name; or NULL */
  size_t parent_bytes;
  const terrace_retention* retention; /* or NULL */
  terrace_place place;
  const uint64_t* claim_stamp; /* of a second save: that of the prompt's lookup; else NULL */
} terrace_named_blocks;
#define TERRACE_NAMED_BLOCKS_INIT \
  { .size = sizeof(terrace_named_blocks) }

/* As terrace_lookup_prompt(), with `parts` in place of those of `prompt`. The result has a code and
 * an info for each name, part after part. `place`: of an earlier lookup of the prompt; or NULL. */
TERRACE_API int32_t terrace_lookup_named(terrace_client* client, const terrace_prompt* prompt,
                                         const terrace_named_part* const* parts, size_t count,
                                         const terrace_place* place, const terrace_options* options,
                                         uint64_t* op);
/* The results have one code for each block, batch after batch. options->event must be NULL. */
TERRACE_API int32_t terrace_load_named(terrace_client* client,
                                       const terrace_named_blocks* const* batches, size_t count,
                                       const terrace_block_options* options, uint64_t* op);
TERRACE_API int32_t terrace_save_named(terrace_client* client,
                                       const terrace_named_blocks* const* batches, size_t count,
                                       const terrace_block_options* options, uint64_t* op);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
