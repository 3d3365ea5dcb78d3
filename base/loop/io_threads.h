// Threads that move bytes for a loop. The loop decides; its I/O threads send, receive, copy and
// compute checksums, each with a loop of its own. Thread-confined to the loop that decides.
#pragma once
#include <cstddef>
#include <cstdint>
#include <future>
#include <memory>
#include <thread>
#include <vector>

#include "base/loop/loop.h"

namespace terrace {

inline constexpr uint32_t kIoThreadsMax = 64;
/// A loop copies or checks fewer bytes itself, because waking a thread would take about as long.
inline constexpr size_t kHandOverBytesMin = size_t{256} << 10;
/// The most bytes of one job, and of one request to a device. That is a few milliseconds of work.
inline constexpr size_t kHandOverBytesMax = size_t{16} << 20;

/// What a configured number of threads means on a machine with `cpus` CPUs. 0 selects one: without
/// at least eight CPUs the loop does all itself, because further threads would only take turns
/// with it; otherwise a quarter of the CPUs, at most 32. 1 stands for the loop itself, so the
/// result is 0 or at least 2.
uint32_t io_threads_for(uint32_t configured, size_t cpus);
/// The same for a client. Eight clients may share the host, so 0 selects fewer: a sixteenth of the
/// CPUs, from 2 to 8.
uint32_t client_io_threads_for(uint32_t configured, size_t cpus);

class IoThreads {
 public:
  /// Starts `count` threads on the CPUs of `options` or of the calling thread. Null for 0. Errors:
  /// as Loop::create(), and kResourceExhausted if the system refuses a thread.
  static StatusOr<std::unique_ptr<IoThreads>> start(size_t count, const Loop::Options& options,
                                                    const Clock* clock);
  /// All their requests and jobs have ended. The loop for which they work must still exist.
  ~IoThreads();

  size_t count() const { return loops_.size(); }
  /// The thread for the next connection, as its loop.
  Loop* next() { return loops_[next_++ % loops_.size()]; }
  /// Runs `work` on the thread with the fewest such jobs, and then `ended` on `home`, the calling
  /// loop. Both are destroyed on `home`. `work` must not block. A job cannot be cancelled, so the
  /// caller keeps its memory until `ended`, and limits the number of jobs. Takes no lock.
  void run(Loop* home, Task work, Task ended);
  /// As run(). But the jobs of one turn begin at its end, and several of them end together, so
  /// that `home` wakes once for them.
  void run_batched(Loop* home, Task work, Task ended);
  /// So many jobs keep all threads busy while the loop wakes up.
  size_t jobs_wanted() const { return kJobsPerThread * count(); }
  /// False if every thread has many jobs. The loop is then faster with one more itself.
  bool has_room() const;

 private:
  static constexpr size_t kJobsPerThread = 4;
  static constexpr size_t kBatchJobsMax = 8;
  struct Job;
  struct Batch;
  IoThreads() = default;
  void add_job(Batch* batch, Task work, Task ended);
  void start_batch(Batch* batch);
  std::vector<Loop*> loops_;  // each thread owns its loop
  std::vector<std::thread> threads_;
  std::promise<void> released_;  // the threads may destroy their loops
  size_t next_ = 0;
  std::vector<uint32_t> jobs_;  // of run() that have not ended, by thread
  Batch* open_ = nullptr;       // takes the jobs of this turn
};
}  // namespace terrace
