// Vectors that point at stored objects. The rules of terrace.h hold, and client/index.h describes
// the same calls in full. They block for deadline_ms at most; 0: 1 s, or 10 s to add and remove.
#pragma once
#include "terrace.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

typedef struct terrace_index terrace_index;

typedef struct {
  const void* address;
  size_t count;
} terrace_bytes;

/* What a call is for, and how long it may take. */
typedef struct {
  terrace_bytes name;
  uint32_t deadline_ms;
} terrace_scope;

typedef struct {
  uint64_t id;
  const float* vector;
  size_t dimensions;
  terrace_bytes key;
  terrace_bytes data;
  int64_t ttl_ms; /* 0: until it is evicted or removed */
  float worth;    /* 0: 1 */
} terrace_index_entry;

typedef struct {
  uint64_t id;
  float similarity;
  uint32_t uses;
  terrace_bytes key;
  terrace_bytes data;
  const terrace_bytes* notes;
  size_t note_count;
} terrace_neighbor;

typedef struct {
  uint64_t log;
  uint64_t sequence;
} terrace_note_cursor;

/* The caller frees it with terrace_index_reply_free(). A call that fails sets it to NULL. */
typedef struct {
  const terrace_neighbor* neighbors; /* of a search, nearest first */
  size_t neighbor_count;
  const terrace_bytes* notes; /* of the scope, oldest first */
  size_t note_count;
  terrace_note_cursor next;
  const char* service; /* HOST:PORT */
} terrace_index_reply;

/* `endpoints`: the services; NULL or empty: those that the client's nodes name. The index must be
 * freed before the client. Does not use the network. */
TERRACE_API int32_t terrace_index_open(terrace_client* client, const char* endpoints,
                                       terrace_index** index);
/* No other call on the index may run or follow. NULL: no effect. */
TERRACE_API void terrace_index_free(terrace_index* index);

TERRACE_API int32_t terrace_index_add(terrace_index* index, const terrace_scope* scope,
                                      const terrace_index_entry* entries, size_t count);
/* The same, with the namespace of the objects. A purge of it removes the scope. */
TERRACE_API int32_t terrace_index_add_for(terrace_index* index, const terrace_scope* scope,
                                          const char* namespace_name,
                                          const terrace_index_entry* entries, size_t count);
/* Sets the neighbors of the reply. */
TERRACE_API int32_t terrace_index_search(terrace_index* index, const terrace_scope* scope,
                                         const float* vector, size_t dimensions, uint32_t count,
                                         terrace_index_reply** reply);
/* An empty note is none. */
TERRACE_API int32_t terrace_index_update(terrace_index* index, const terrace_scope* scope,
                                         uint64_t id, int32_t used, terrace_bytes entry_note,
                                         terrace_bytes scope_note);
/* Sets the notes and the cursor of the reply. */
TERRACE_API int32_t terrace_index_read_notes(terrace_index* index, const terrace_scope* scope,
                                             terrace_note_cursor after,
                                             terrace_index_reply** reply);
TERRACE_API int32_t terrace_index_remove(terrace_index* index, const terrace_scope* scope,
                                         const uint64_t* ids, size_t count, uint64_t* removed);
TERRACE_API int32_t terrace_index_clear(terrace_index* index, const terrace_scope* scope,
                                        uint64_t* removed);
/* Sets the service of the reply. */
TERRACE_API int32_t terrace_index_service_of(terrace_index* index, const terrace_scope* scope,
                                             terrace_index_reply** reply);
TERRACE_API void terrace_index_reply_free(terrace_index_reply* reply);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
