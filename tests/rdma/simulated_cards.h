// InfiniBand cards of one fabric, in this process and in place of libibverbs. Where drivers differ,
// they behave as mlx5 does:
//
// - Destroying a queue pair discards its unpolled completions, and with them their receive buffers.
// - A queue pair of a shared receive queue reports its last receive after it has failed.
// - Memory can be registered through a dmabuf, for which any memory file serves.
//
// Each access needs a valid key. A full completion queue ends the process. Requests run inside the
// call that posts them, and fail at once if the peer is gone. So the cards show no speed or
// timeout.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace::simulated_cards {

// All functions are thread-safe.

/// Replaces libibverbs with cards named card0, card1, and so on. No card may be open.
void install(size_t cards);

struct Faults {
  bool down = false;
  uint64_t down_after_bytes = 0;  // of further reads and writes; 0: never
  /// Arriving messages take buffers, but their completions and the report of the last receive wait.
  bool holds_receives = false;
  bool reports_no_last_receive = false;
  bool drops_packets = false;   // although its port is active
  bool misses_dmabufs = false;  // it accesses other pages, as behind a wrong IOMMU
};
void set(size_t card, const Faults& faults);

struct Counts {
  uint64_t bytes = 0;  // that reads and writes have moved
  uint64_t dmabuf_bytes = 0;
  uint64_t lost_buffers = 0;
  uint64_t buffers_at_stops = 0;  // that queue pairs had when they were stopped or destroyed
  uint64_t posted_buffers = 0;    // now
  uint64_t queue_pairs = 0;       // now
};
Counts counts(size_t card);
}  // namespace terrace::simulated_cards
