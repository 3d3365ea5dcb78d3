// Atomics, a mutex and an eventfd with the usual interfaces, over those of the model checker
// Relacy. ordering_test.py puts them into copies of the product's sources.
#pragma once
#include <atomic>
#include <relacy/relacy.hpp>
#include <string_view>

// Relacy defines these for sources that were written for it.
#undef new
#undef delete
#undef memory_order_relaxed
#undef memory_order_acquire
#undef memory_order_release
#undef memory_order_acq_rel
#undef memory_order_seq_cst

namespace model {

/// The kind of operation that a canary makes relaxed.
inline std::string_view weakened;

inline rl::memory_order order_of(std::string_view operation, std::memory_order order) {
  if (operation == weakened) return rl::mo_relaxed;
  if (order == std::memory_order_seq_cst) return rl::mo_seq_cst;
  if (order == std::memory_order_acq_rel) return rl::mo_acq_rel;
  if (order == std::memory_order_release) return rl::mo_release;
  return order == std::memory_order_acquire ? rl::mo_acquire : rl::mo_relaxed;
}

inline void fence(std::memory_order order) {
  const rl::memory_order its =
      order_of(order == std::memory_order_acquire ? "read_fence" : "write_fence", order);
  if (its != rl::mo_relaxed) rl::atomic_thread_fence(its, RL_INFO);
}

template <class T>
class Atomic {
 public:
  explicit Atomic(T value) { value_.store(value, rl::mo_relaxed, RL_INFO); }
  void operator=(T value) { store(value); }
  T load(std::memory_order order = std::memory_order_seq_cst) const {
    return value_.load(order_of("load", order), RL_INFO);
  }
  void store(T value, std::memory_order order = std::memory_order_seq_cst) {
    value_.store(value, order_of("store", order), RL_INFO);
  }
  T exchange(T value, std::memory_order order = std::memory_order_seq_cst) {
    return value_.exchange(value, order_of("exchange", order), RL_INFO);
  }
  bool compare_exchange_weak(T& before, T value,
                             std::memory_order order = std::memory_order_seq_cst) {
    return value_.compare_exchange_weak(before, value, order_of("compare", order), RL_INFO);
  }

 private:
  rl::atomic<T> value_;
};

class Mutex {
 public:
  void lock() { mutex_.lock(RL_INFO); }
  void unlock() { mutex_.unlock(RL_INFO); }

 private:
  rl::mutex mutex_;
};

/// The only eventfd of a scenario. The kernel also guards its counter with a lock.
class Event {
 public:
  Event() { only_ = this; }
  static int eventfd(unsigned, int) { return -1; }
  static int write(int, const void*, size_t) { return only_->set(true); }
  static int read(int, void*, size_t) { return only_->set(false); }
  void wait() {
    mutex_.lock(RL_INFO);
    while (!readable_) changed_.wait(mutex_, RL_INFO);
    mutex_.unlock(RL_INFO);
  }

 private:
  int set(bool readable) {
    mutex_.lock(RL_INFO);
    readable_ = readable;
    changed_.notify_one(RL_INFO);
    mutex_.unlock(RL_INFO);
    return sizeof(uint64_t);
  }
  static inline Event* only_ = nullptr;
  rl::mutex mutex_;
  rl::condition_variable changed_;
  bool readable_ = false;
};
}  // namespace model
