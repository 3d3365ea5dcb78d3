#include "server/index/index_metrics.h"

#include <chrono>

namespace terrace {
namespace {

/// Its place in IndexCallMetrics::kResults.
size_t index_result_of(StatusCode code) {
  switch (code) {
    case StatusCode::kOk:
      return 0;
    case StatusCode::kInvalidArgument:
    case StatusCode::kFailedPrecondition:
      return 1;
    case StatusCode::kUnauthenticated:
    case StatusCode::kPermissionDenied:
      return 2;
    case StatusCode::kResourceExhausted:
      return 3;
    default:
      return 4;
  }
}

void add_index_tenant(const IndexTenantStats& tenant, MetricSink* out) {
  const auto gauge = [&](const char* name, const char* help, uint64_t value) {
    out->add_gauge(name, help, static_cast<double>(value), {{"tenant", tenant.tenant}});
  };
  gauge("terrace_vectors_entries", "Entries of a tenant.", tenant.entries);
  gauge("terrace_vectors_scopes", "Scopes of a tenant.", tenant.scopes);
  gauge("terrace_vectors_used_bytes", "Memory that counts against a tenant's quota.", tenant.bytes);
  gauge("terrace_vectors_quota_bytes", "Quota of a tenant.", tenant.quota_bytes);
  const auto left = [&](const char* reason, uint64_t entries) {
    out->add_counter("terrace_vectors_dropped_entries_total",
                     "Entries that were evicted or have expired.", static_cast<double>(entries),
                     {{"tenant", tenant.tenant}, {"reason", reason}});
  };
  left("evicted", tenant.evicted);
  left("expired", tenant.expired);
}
}  // namespace

void IndexCallMetrics::record(IndexCall call, StatusCode code, Nanos took) {
  OfCall& of_call = calls_[static_cast<size_t>(call)];
  const MutexLock lock(&writing_);
  of_call.results[index_result_of(code)].add();
  of_call.times.record_us(static_cast<uint64_t>(took / std::chrono::microseconds(1)));
}

void IndexCallMetrics::add_to(MetricSink* out) const {
  for (size_t call = 0; call < kCalls.size(); ++call) {
    for (size_t result = 0; result < kResults.size(); ++result) {
      out->counter("terrace_vectors_calls_total", "Calls of the index service.",
                   calls_[call].results[result],
                   {{"call", kCalls[call]}, {"result", kResults[result]}});
    }
    out->histogram("terrace_vectors_call_seconds", "Time of a call inside the index service.",
                   calls_[call].times, {{"call", kCalls[call]}});
  }
}

void add_index_store_metrics(const IndexStore& store, MetricSink* out) {
  const IndexStoreStats now = store.stats();
  for (const IndexTenantStats& tenant : now.tenants) add_index_tenant(tenant, out);
  const auto gauge = [out](const char* name, const char* help, uint64_t value,
                           const MetricSink::Labels& labels = {}) {
    out->add_gauge(name, help, static_cast<double>(value), labels);
  };
  gauge("terrace_vectors_disk_bytes", "Size of the index service's files.", now.disk_bytes);
  const char* const indexed = "terrace_vectors_indexed_scopes";
  const char* const indexed_help = "Scopes whose search is approximate, by their index.";
  gauge(indexed, indexed_help, now.graph_scopes, {{"kind", "graph"}});
  gauge(indexed, indexed_help, now.binary_scopes, {{"kind", "binary"}});
  gauge("terrace_vectors_unindexed_entries", "Entries that wait for their place in an index.",
        now.unindexed_entries);
  gauge("terrace_vectors_damaged_files", "Damaged files found at the start.", now.damaged_files);
  gauge("terrace_vectors_write_failing", "1 while the index service cannot write its files.",
        store.health().ok() ? 0 : 1);
  out->add_counter("terrace_vectors_snapshots_total", "Snapshots that were written.",
                   static_cast<double>(now.snapshots), {});
  out->add_gauge("terrace_vectors_recovery_seconds", "Time to read the files at the start.",
                 std::chrono::duration<double>(now.recovery_time).count(), {});
}
}  // namespace terrace
