// Part of terrace.h, whose rules hold.
#pragma once
#include <stddef.h>
#include <stdint.h>

/* C has no `using`. NOLINTBEGIN(modernize-use-using) */

enum { TERRACE_NORMAL = 0, TERRACE_LOW = 1, TERRACE_HIGH = 2 };

/* What stored objects are worth: Retention in base/retention.h. Ignored for those that exist. */
typedef struct {
  size_t size;
  int32_t priority;       /* TERRACE_LOW, ... */
  uint32_t pin;           /* 1: never evicted, within the namespace's quota of pinned bytes */
  uint64_t ttl_s;         /* 0: no limit */
  const char* session;    /* at most 32 bytes of printable ASCII */
  const char* type;       /* "system", "document", "history", ...; at most 16 bytes */
  uint32_t turn;          /* of the conversation */
  const char* cache_salt; /* of the request, for `terrace purge`; nodes get a hash. Or NULL */
} terrace_retention;
#define TERRACE_RETENTION_INIT \
  { .size = sizeof(terrace_retention) }

/* NOLINTEND(modernize-use-using) */
