// The thread that gives slabs their memory. At the start it populates and locks slab after slab;
// later it replaces, adds and removes the memory of single slabs.
#pragma once
#include <atomic>
#include <condition_variable>
#include <cstdint>
#include <deque>
#include <mutex>
#include <thread>
#include <vector>

#include "base/system/log.h"
#include "storage/dram/slab.h"
#include "storage/dram/slab_retention.h"

namespace terrace {

/// One change of a slab's memory. The worker alone uses `memory` until the job is finished().
struct SlabJob {
  enum class Work : uint8_t {
    replace,  // new memory of zeros; tried again every second while the machine has none
    add,      // the same, tried once
    remove,   // the machine gets the memory back
  };
  uint32_t slab = 0;
  SlabMemory* memory = nullptr;
  Work work = Work::replace;
  uint64_t epoch = 0;  // of the new memory
};

/// The arena's thread calls every function.
class SlabWorker {
 public:
  struct Slab {
    uint32_t index = 0;
    SlabMemory* memory = nullptr;
  };
  /// `retention` outlives the worker.
  explicit SlabWorker(SlabRetention& retention) : retention_(retention) {}
  ~SlabWorker() { stop(); }

  /// Starts the thread. It populates the slabs in this order, `threads` at a time, and locks them
  /// if `lock`.
  void start(std::vector<Slab> slabs, bool lock, uint32_t threads);
  /// Starts no thread: the pages of all `slabs` come at first use, and finished() does the jobs.
  void start_without_thread(uint32_t slabs);
  /// Ends the thread between two steps. Jobs that are left are not done.
  void stop();

  void submit(const SlabJob& job);
  /// Slabs whose jobs ended since the last call. After `add`, the slab may have no memory.
  std::vector<uint32_t> finished();

  /// The number of slabs that the thread has finished with.
  uint32_t populated() const { return populated_.load(std::memory_order_acquire); }
  uint64_t locked_bytes() const { return locked_.load(std::memory_order_relaxed); }
  /// Attempts that failed because the machine had no memory.
  uint64_t failures() const { return failures_.load(std::memory_order_relaxed); }
  /// Slabs that have got small pages in place of transparent huge ones.
  uint64_t huge_page_refusals() const { return refusals_.load(std::memory_order_relaxed); }

 private:
  Status populate_slab(SlabMemory* memory);
  void run();
  void populate_all();
  void work_on_jobs(bool wait);
  bool work_on(const SlabJob& job, bool populate);

  SlabRetention& retention_;
  std::vector<Slab> slabs_;  // read by the thread only, once it runs
  bool lock_ = false;
  uint32_t threads_ = 1;
  std::atomic<uint32_t> populated_{0};
  std::atomic<uint64_t> locked_{0};
  std::atomic<uint64_t> failures_{0};
  std::atomic<uint64_t> refusals_{0};
  std::atomic<bool> stop_{false};
  std::mutex mutex_;
  std::condition_variable wake_;
  std::deque<SlabJob> jobs_;        // guarded by mutex_
  std::vector<uint32_t> finished_;  // guarded by mutex_
  FaultLog populate_log_;
  FaultLog small_pages_log_;
  FaultLog replace_log_{"slab_replaced"};
  std::thread thread_;
};
}  // namespace terrace
