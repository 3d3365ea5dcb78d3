// Document chunks: KV that an engine can load at any position of a prompt. The rules of terrace.h
// hold, and client/documents.h describes the same calls in full. With these keys, an engine looks
// up, loads and saves documents as any other chunks.
#pragma once
#include "terrace.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

typedef enum { TERRACE_EXACT = 0, TERRACE_APPROXIMATE = 1 } terrace_quality;

/* A document together with all that preceded it when its KV was computed. */
typedef struct {
  uint8_t digest[32];
  uint32_t tokens; /* of the document alone; 0 for a root */
  int32_t quality; /* terrace_quality */
} terrace_document;

/* The shared prefix, such as a system prompt. `extra`: anything else that changes the KV. */
TERRACE_API void terrace_document_root(const uint32_t* prefix, size_t count, const void* extra,
                                       size_t extra_bytes, terrace_document* root);
/* The document `tokens`, computed directly behind `before`. It is approximate if `before` is, or if
 * `quality` is not TERRACE_EXACT. */
TERRACE_API void terrace_document_behind(const terrace_document* before, const uint32_t* tokens,
                                         uint32_t count, int32_t quality,
                                         terrace_document* document);
/* As terrace_open_namespace(), for the documents of this model. Chunks have one more layer than the
 * model. Its one K plane has a uint32_t for each token: its id, or UINT32_MAX behind the end. */
TERRACE_API int32_t terrace_open_documents(terrace_client* client, const char* name,
                                           const terrace_fingerprint* model, uint32_t* ns);
/* Writes the keys of all chunks of the document to `keys`, which must have room for
 * tokens / tokens_per_chunk keys, rounded up. */
TERRACE_API int32_t terrace_document_keys(terrace_client* client, uint32_t ns,
                                          const terrace_document* document, uint32_t shard,
                                          uint8_t* keys);
/* Finds the anchors of a text: the passages of 20 tokens by which a document is found in a prompt.
 * Writes their number to `found`, their first positions to `positions`, and their keys in the raw
 * namespace `ns` to `keys`. Both must have room for `count` elements. `root` keeps users apart. */
TERRACE_API int32_t terrace_document_anchors(terrace_client* client, uint32_t ns,
                                             const terrace_document* root, const uint32_t* tokens,
                                             uint32_t count, uint32_t* positions, uint8_t* keys,
                                             uint32_t* found);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
