// Follows what a node stores, moves and removes. The rules of terrace.h hold, and client/events.h
// describes the same calls in full.
#pragma once
#include "terrace.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

typedef struct terrace_event_reader terrace_event_reader;

/* Stored: `before` is 0. Removed: `after` is 0. Otherwise moved. */
typedef struct {
  uint8_t key[32];
  uint32_t ns;    /* index of its name in terrace_event_batch.namespaces */
  uint8_t before; /* tiers, as in terrace_key_info */
  uint8_t after;
  uint16_t unused;
} terrace_event;

typedef struct {
  uint64_t log;      /* 0: the end of the node's current log */
  uint64_t sequence; /* of the next event */
} terrace_cursor;

typedef struct {
  int32_t gap; /* 1: events since the cursor are lost */
  terrace_cursor next;
  const terrace_event* events;
  size_t count;
  const char* const* namespaces;
  size_t namespace_count;
} terrace_event_batch;

/* A reader for the node at `endpoint`, with the client's tenant, token and TLS files. It may
 * outlive the client. Does not use the network. */
TERRACE_API int32_t terrace_events_open(terrace_client* client, const char* endpoint,
                                        terrace_event_reader** reader);
/* Blocks for at most wait_ms while there is no event, and for open_timeout_ms more if the node is
 * silent. The caller frees the batch with terrace_event_batch_free(). */
TERRACE_API int32_t terrace_events_read(terrace_event_reader* reader, terrace_cursor from,
                                        uint32_t wait_ms, terrace_event_batch** batch);
TERRACE_API void terrace_event_batch_free(terrace_event_batch* batch);
/* Makes present and later reads return CANCELLED. */
TERRACE_API void terrace_events_close(terrace_event_reader* reader);
/* No other call on the reader may run or follow. NULL: no effect. */
TERRACE_API void terrace_events_free(terrace_event_reader* reader);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
