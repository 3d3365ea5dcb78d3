// Tables of KV in the order of importance, and importance profiles. The rules of terrace.h hold,
// and client/ranked.h describes the same calls in full. They block until their deadline at most.
#pragma once
#include "terrace.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

typedef struct terrace_ranked_store terrace_ranked_store;
typedef struct terrace_table terrace_table;

/* The heads of all layers are numbered together, layer after layer. */
typedef struct {
  uint32_t heads;
  uint32_t tokens;
  uint32_t row_bytes;
} terrace_table_shape;

typedef struct {
  size_t size;
  terrace_table_shape shape;
  uint32_t bands;            /* of band_ends */
  const void* rows;          /* [head][token] */
  const float* scores;       /* [head][token]; NULL: the tokens keep their order */
  const uint32_t* band_ends; /* [band][head]; NULL: by thresholds on the scores */
} terrace_table_contents;
#define TERRACE_TABLE_CONTENTS_INIT \
  { .size = sizeof(terrace_table_contents) }

typedef struct {
  size_t size;
  uint32_t deadline_ms; /* of the whole call; 0: 10 s */
  /* For a put and a report: */
  int32_t durability;
  const terrace_retention* retention; /* or NULL */
  /* For a put: the name of a table to whose node the new one goes; or NULL */
  const void* beside;
  size_t beside_bytes;
} terrace_ranked_options;
#define TERRACE_RANKED_OPTIONS_INIT \
  { .size = sizeof(terrace_ranked_options) }

typedef struct {
  uint32_t heads;
  uint32_t tokens;
  size_t reports;
  const float* sum; /* [head][token] */
  const float* max;
} terrace_profile;

/* Use the store and its tables only while the client lives. They may be freed at any time. */
TERRACE_API int32_t terrace_ranked_open(terrace_client* client, const char* name,
                                        const terrace_fingerprint* model,
                                        terrace_ranked_store** store);
TERRACE_API void terrace_ranked_free(terrace_ranked_store* store);

TERRACE_API int32_t terrace_ranked_put(const terrace_ranked_store* store, const void* name,
                                       size_t name_bytes, const terrace_table_contents* contents,
                                       const terrace_ranked_options* options);
/* Here and below, the call adds the bytes that it has read to the four `tier_bytes`, unless that is
 * NULL. The caller frees the table with terrace_table_free(). */
TERRACE_API int32_t terrace_ranked_find(const terrace_ranked_store* store, const void* name,
                                        size_t name_bytes, const terrace_ranked_options* options,
                                        terrace_table** table, terrace_table_shape* shape,
                                        uint64_t* tier_bytes);
TERRACE_API void terrace_table_free(terrace_table* table);
/* Writes a number of rows for each head: the first `share` of the bands. */
TERRACE_API void terrace_table_budget(const terrace_table* table, double share, uint32_t* budget);
/* The first budget[h] rows of each head h, and their tokens. Both have room for `count`, which must
 * be the sum of the budget. */
TERRACE_API int32_t terrace_table_fetch(const terrace_table* table, const uint32_t* budget,
                                        size_t count, void* rows, uint32_t* tokens,
                                        const terrace_ranked_options* options,
                                        uint64_t* tier_bytes);
/* `ids` has a head and a token for each of the `count` rows. */
TERRACE_API int32_t terrace_table_fetch_rows(const terrace_table* table, const uint32_t* ids,
                                             size_t count, void* rows,
                                             const terrace_ranked_options* options,
                                             uint64_t* tier_bytes);
TERRACE_API int32_t terrace_table_prefetch(const terrace_table* table,
                                           const terrace_ranked_options* options);
TERRACE_API int32_t terrace_table_erase(const terrace_table* table,
                                        const terrace_ranked_options* options);

/* Merges scores, [head][token], into a profile. The shape's row_bytes is ignored. */
TERRACE_API int32_t terrace_ranked_report(const terrace_ranked_store* store, const void* name,
                                          size_t name_bytes, uint64_t id,
                                          const terrace_table_shape* shape, const float* scores,
                                          const terrace_ranked_options* options);
/* The caller frees the profile with terrace_profile_free(). */
TERRACE_API int32_t terrace_ranked_profile(const terrace_ranked_store* store, const void* name,
                                           size_t name_bytes, const terrace_ranked_options* options,
                                           terrace_profile** profile);
TERRACE_API void terrace_profile_free(terrace_profile* profile);

/* The minimum and the maximum of each channel, for each head and page. `dtype`: TERRACE_F32,
 * TERRACE_F16 or TERRACE_BF16. Needs no client. */
TERRACE_API int32_t terrace_page_bounds(const terrace_table_shape* shape, int32_t dtype,
                                        const void* keys, uint32_t page_tokens, void* bounds,
                                        size_t bounds_bytes);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
