// Orders a view's counter against the view's bytes, as in a sequence lock. The node changes the
// counter and then reuses the bytes. A client reads the bytes and then the counter. No lock or
// system call comes between the two processes. tests/ordering checks both functions.
#pragma once
#include <atomic>
#include <cstdint>

namespace terrace {

/// Sets the counter before any later write of this thread. Only one thread may set a counter.
inline void set_view_counter(std::atomic<uint64_t>* counter, uint64_t value) {
  counter->store(value, std::memory_order_relaxed);
  // Even a sequentially consistent store would let later writes overtake it on arm64.
  std::atomic_thread_fence(std::memory_order_seq_cst);
}

/// Reads the counter after all earlier reads of this thread. The counter may be mapped read-only.
inline uint64_t read_view_counter(const std::atomic<uint64_t>& counter) {
  std::atomic_thread_fence(std::memory_order_acquire);
  return counter.load(std::memory_order_relaxed);
}
}  // namespace terrace
