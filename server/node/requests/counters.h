// The node's counters per operation. The loop writes them and any thread may read them;
// server/node/metrics/metrics.cc exports them.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>

#include "base/loop/counter.h"
#include "base/status.h"
#include "server/node/accounting/account_table.h"
#include "server/node/accounting/health_gauges.h"

namespace terrace {

enum class OpKind : uint8_t {
  lookup,
  match,
  fetch,
  put,
  erase,
  list,
  view,
  generate,
  describe,
  prefetch
};
inline constexpr size_t kOpKinds = 10;
const char* name_of(OpKind kind);

struct NodeCounters {
  static constexpr size_t kCodes = 17;  // StatusCode values
  struct PerOp {
    std::array<Counter, kCodes> by_code;
    LatencyHistogram latency;
  };
  std::array<PerOp, kOpKinds> ops;
  Counter namespaces_dropped;
  Counter keys_looked_up, keys_found;
  std::array<Counter, kCodes> fetch_keys_by_code;  // misses by reason; kOk are hits
  std::array<Counter, 4> fetch_bytes_by_tier;
  Counter put_bytes;
  Counter put_mapped_bytes;  // of these, copied from the memory of a client
  Counter leases_refused;
  Counter leases, leases_granted, leases_lost;
  Counter sessions, sessions_opened, sessions_refused, sessions_displaced, operations_in_flight;
  std::array<Counter, 3> overload_refusals;  // by priority
  Counter protocol_errors;
  Counter sessions_revoked;
  AccountTable accounts;
  HealthGauges health;

  void finished(OpKind kind, StatusCode code, uint64_t us) {
    PerOp& op = ops[static_cast<size_t>(kind)];
    op.by_code[static_cast<size_t>(code)].add();
    op.latency.record_us(us);
  }
};
}  // namespace terrace
