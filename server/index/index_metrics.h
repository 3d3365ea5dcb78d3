// The metrics of the index service. docs/reference/metrics.md lists them.
#pragma once
#include <array>
#include <cstdint>

#include "base/clock.h"
#include "base/status.h"
#include "kernels/mutex.h"
#include "server/index/store/index_store.h"
#include "server/service/metric_sink.h"

namespace terrace {

enum class IndexCall : uint8_t { add, search, update, read_notes, remove };

/// Thread-safe.
class IndexCallMetrics {
 public:
  void record(IndexCall call, StatusCode code, Nanos took);
  void add_to(MetricSink* out) const;

 private:
  static constexpr std::array kCalls = {"add", "search", "update", "read_notes", "remove"};
  static constexpr std::array kResults = {"ok", "invalid", "denied", "full", "failed"};
  struct OfCall {
    std::array<Counter, kResults.size()> results;
    LatencyHistogram times;
  };
  Mutex writing_;  // a Counter takes one writer at a time; readers need no lock
  std::array<OfCall, kCalls.size()> calls_;
};

void add_index_store_metrics(const IndexStore& store, MetricSink* out);
}  // namespace terrace
