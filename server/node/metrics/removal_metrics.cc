#include "server/node/metrics/removal_metrics.h"

#include <string>

namespace terrace {

void add_removals(const StoreMetrics& m, MetricSink* out) {
  for (Tier tier : {Tier::dram, Tier::nvme, Tier::shared}) {
    const auto t = static_cast<size_t>(tier);
    const std::string name = name_of(tier);
    for (size_t why = 0; why < kRemovalReasons; ++why) {
      out->counter("terrace_storage_departures_total", "Copies that left a tier, by reason.",
                   m.removals[t][why],
                   {{"tier", name}, {"reason", name_of(static_cast<RemovalReason>(why))}});
    }
    if (tier == Tier::shared) continue;  // the sweeper evicts from it, without values
    const MetricSink::Labels label = {{"tier", name}};
    out->histogram("terrace_storage_eviction_idle_seconds",
                   "Time since last use of evicted objects.", m.eviction_idle_ms[t], label, 1e-3);
    out->add_counter("terrace_storage_evicted_value_total",
                     "Seconds of recomputation per second that evicted objects were expected to "
                     "save (policy lru: no unit).",
                     1e-9 * static_cast<double>(m.evicted_value_e9[t].get()), label);
    out->histogram("terrace_storage_time_to_free_seconds",
                   "Time that a request waited for free space, if it had to wait.",
                   m.time_to_free[t], label);
  }
  for (size_t why = 0; why <= kRemovalReasons; ++why) {
    out->counter(
        "terrace_storage_key_misses_total",
        "Keys not found, by reason (unknown: never stored here, or no longer in the removal log). "
        "Of a prompt or a prefix match, only the key that ended the hit.",
        m.misses[why],
        {{"reason", why == kMissUnknown ? "unknown" : name_of(static_cast<RemovalReason>(why))}});
  }
}
}  // namespace terrace
