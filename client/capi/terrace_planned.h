// Load and compute at once. The rules of terrace.h and terrace_blocks.h hold, and
// client/planned_blocks.h describes the same calls in full. One thread at a time may use a load.
//
//   terrace_planned_load* load;
//   terrace_planned_start(client, &request, &load);
//   terrace_step step;
//   terrace_planned_poll(load, &step);   /* once in each step of the engine, until DONE */
//   terrace_planned_finish(load, NULL);
#pragma once
#include "terrace.h"
#include "terrace_blocks.h"

#ifdef __cplusplus
extern "C" {
#endif
/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

typedef struct terrace_planned_load terrace_planned_load;

typedef struct {
  size_t size;
  /* The chunks from the first token of the prompt on: keys, segments, blocks and place. */
  const terrace_objects* objects;
  const terrace_key_info* infos; /* what a lookup returned for the keys */
  uint32_t ns;
  uint32_t ready;         /* the engine has so many chunks already */
  uint64_t prompt_tokens; /* also those without a key; 0: the tokens of the keys */
  uint32_t step_chunks;   /* the fewest that the engine computes well at a time; 0: 1 */
  uint32_t deadline_ms;   /* of each load; 0: the client's default */
  void* stream;           /* as in terrace_block_options */
  /* The layer inputs of the same chunks, in a namespace of their own; or NULL. */
  const terrace_objects* inputs;
  const terrace_key_info* input_infos; /* NULL: none is stored */
  double input_tokens_per_s;           /* K and V of all layers from their inputs */
  uint32_t input_ns;
  /* The same chunks in other KV cache groups or groups of heads. A chunk needs all of them. */
  const terrace_batch* other_groups;
  size_t other_group_count;
  double other_bytes; /* for an estimate without them: their bytes, in times those of `objects` */
} terrace_planned_request;
#define TERRACE_PLANNED_REQUEST_INIT \
  { .size = sizeof(terrace_planned_request) }

typedef enum {
  TERRACE_STEP_WAIT = 0,    /* the chunks before `first` are ready; nothing to do */
  TERRACE_STEP_COMPUTE = 1, /* compute the KV of the chunks [first, end) */
  TERRACE_STEP_PROJECT = 2, /* compute K and V of the chunks [first, end) from their inputs */
  TERRACE_STEP_DONE = 3     /* nothing is loading: compute the prompt from chunk `first` on */
} terrace_step_kind;

typedef struct {
  int32_t kind; /* terrace_step_kind */
  uint32_t first;
  uint32_t end;
} terrace_step;

typedef struct {
  size_t size;
  uint32_t loaded;      /* chunks */
  uint32_t from_inputs; /* of the loaded ones, so many as layer inputs */
  uint32_t given_up;    /* chunks whose load was started and then cancelled or failed */
  uint64_t bytes;       /* delivered and verified */
  uint64_t elapsed_ns;
  uint32_t inputs_pay; /* 1: the link is so slow that layer inputs pay */
} terrace_planned_report;
#define TERRACE_PLANNED_REPORT_INIT \
  { .size = sizeof(terrace_planned_report) }

/* Only plans, so `objects` needs only keys. No chunk from plan->load on is worth loading. */
TERRACE_API int32_t terrace_planned_estimate(terrace_client* client,
                                             const terrace_planned_request* request,
                                             terrace_plan* plan);
/* The first terrace_planned_poll() starts the loads. terrace_drain() returns none of them. */
TERRACE_API int32_t terrace_planned_start(terrace_client* client,
                                          const terrace_planned_request* request,
                                          terrace_planned_load** load);
/* The engine has done the last step. Never waits for a node. */
TERRACE_API void terrace_planned_poll(terrace_planned_load* load, terrace_step* step);
/* Cancels what is still loading, waits until the device writes no more, and frees the load. Call it
 * before terrace_free(). `report` may be NULL. Returns the first error of a load, which the engine
 * has made up for by computing. */
TERRACE_API int32_t terrace_planned_finish(terrace_planned_load* load,
                                           terrace_planned_report* report);
/* NOLINTEND(modernize-use-using) */

#ifdef __cplusplus
}
#endif
