// Coded namespaces, which can store a chunk as a hot and a cold part. The rules of terrace.h hold,
// and client/hot_cold.h describes the same values in full. terrace_lookup_prompt() and the calls of
// terrace_blocks.h and terrace_planned.h treat both parts as one chunk.
#pragma once
#include "terrace.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

enum { TERRACE_FORM_EXACT = 0, TERRACE_FORM_HOT = 1, TERRACE_FORM_AUTO = 2 };

/* K or V of some heads within the bytes of a chunk. Strides count values. */
typedef struct {
  uint64_t offset; /* bytes */
  uint32_t tokens, heads, head_size;
  uint32_t token_stride, head_stride, channel_stride;
  uint32_t keys;                    /* 1: K, 0: V */
  int32_t dtype;                    /* as in terrace_layer: bf16, f16 or fp8_e4m3 */
  uint32_t first_head, first_token; /* its place in the scores of a chunk */
} terrace_coded_plane;

/* For terrace_objects.coding. */
typedef struct terrace_coding {
  size_t size;
  int32_t form;
  /* A load in TERRACE_FORM_HOT also takes the cold parts of so many first and last keys. */
  uint32_t exact_first, exact_last;
  /* A save: scores[object][head][token], or NULL. Each of the two counts may be 1. */
  uint32_t score_heads, score_tokens;
  const float* scores;
} terrace_coding;
#define TERRACE_CODING_INIT \
  { .size = sizeof(terrace_coding) }

/* As terrace_open_namespace(). Without planes, each K and V plane of the fingerprint's layers is
 * [tokens][heads][head size]. */
TERRACE_API int32_t terrace_open_coded_namespace(terrace_client* client, const char* name,
                                                 const terrace_fingerprint* fingerprint,
                                                 const terrace_coded_plane* planes, size_t count,
                                                 uint32_t* ns);
/* As terrace_erase() and terrace_prefetch(), for up to 2^20 chunks with their cold parts. The
 * result has one code for each chunk. A prefetch in TERRACE_FORM_HOT leaves the cold parts out. */
TERRACE_API int32_t terrace_erase_chunks(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                         size_t count, const terrace_options* options,
                                         uint64_t* op);
TERRACE_API int32_t terrace_prefetch_chunks(terrace_client* client, uint32_t ns,
                                            const uint8_t* keys, size_t count, int32_t form,
                                            const terrace_options* options, uint64_t* op);
/* Writes the keys of the cold parts of `count` chunks. */
TERRACE_API void terrace_cold_keys(const uint8_t* keys, size_t count, uint8_t* cold_keys);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
