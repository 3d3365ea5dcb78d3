// The client's own totals. The loop and the submitting threads write them, and any thread reads
// them, so they are relaxed atomics.
#pragma once
#include <array>
#include <atomic>
#include <cstdint>

#include "client/terrace.h"
#include "transport/rdma/rdma_options.h"

namespace terrace {

class SharedCounter {
 public:
  void add(uint64_t n = 1) { value_.fetch_add(n, std::memory_order_relaxed); }
  uint64_t get() const { return value_.load(std::memory_order_relaxed); }

 private:
  std::atomic<uint64_t> value_{0};
};

struct ClientCounters {
  SharedCounter operations, completed_ok, misses, expired, cancelled, failed;
  SharedCounter bytes_fetched, bytes_stored, bytes_verified;
  SharedCounter crc_failures, puts_deduplicated, reconnects;
  std::array<SharedCounter, kPlanKinds> plans;
  SharedCounter prefill_saved_us, prefill_lost_us, chunks_given_up, bytes_in_vain;
  SharedCounter scatters, gathers, bytes_from_views, bytes_gpu_direct;
  SharedCounter failovers, nodes_late, bytes_copied;
  SharedCounter chunks_coded, chunks_exact, chunks_hot, cold_missing, cold_foreign;
  RdmaMetrics rdma;  // only the loop writes these

  ClientStatistics snapshot() const {
    ClientStatistics out{operations.get(),    completed_ok.get(),      misses.get(),
                         expired.get(),       cancelled.get(),         failed.get(),
                         bytes_fetched.get(), bytes_stored.get(),      bytes_verified.get(),
                         crc_failures.get(),  puts_deduplicated.get(), reconnects.get()};
    for (size_t kind = 0; kind < kPlanKinds; ++kind) out.plans[kind] = plans[kind].get();
    out.prefill_saved_us = prefill_saved_us.get();
    out.prefill_lost_us = prefill_lost_us.get();
    out.chunks_given_up = chunks_given_up.get();
    out.bytes_in_vain = bytes_in_vain.get();
    out.scatters = scatters.get();
    out.gathers = gathers.get();
    out.bytes_from_views = bytes_from_views.get();
    out.bytes_gpu_direct = bytes_gpu_direct.get();
    out.failovers = failovers.get();
    out.nodes_late = nodes_late.get();
    out.bytes_copied = bytes_copied.get();
    out.chunks_coded = chunks_coded.get();
    out.chunks_exact = chunks_exact.get();
    out.chunks_hot = chunks_hot.get();
    out.cold_missing = cold_missing.get();
    out.cold_foreign = cold_foreign.get();
    out.rdma_paths_up = rdma.paths_up.get();
    out.rdma_paths_down = rdma.paths_down.get();
    out.rdma_paths_skipped = rdma.paths_skipped.get();
    out.rdma_path_failures = rdma.path_failures.get();
    out.rdma_paths_restored = rdma.paths_restored.get();
    out.rdma_spare_paths = rdma.spare_paths.get();
    out.rdma_strict_ports = rdma.strict_ports.get();
    return out;
  }
};
}  // namespace terrace
