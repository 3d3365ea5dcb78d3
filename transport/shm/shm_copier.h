// Makes the copies of one shared-memory session: large ones on I/O threads, if there are any, and
// the others at once. Knows which memory the running copies use. Thread-confined to the loop.
#pragma once
#include <sys/uio.h>

#include <cstdint>
#include <functional>
#include <list>
#include <memory>
#include <span>
#include <utility>
#include <vector>

#include "base/loop/io_threads.h"
#include "transport/shm/shm_memory.h"

namespace terrace {

struct ShmCopy {
  uint64_t tag = 0;
  uint64_t bytes = 0;
  std::vector<iovec> from, into;
  std::vector<uint32_t> crc_runs, sums;  // as in copy_bytes()
  /// Keeps `from` mapped, because the peer may retract a file during the copy.
  std::vector<std::shared_ptr<const ShmMapping>> files;
  bool quiesced = false;  // quiesce() named its tag while it ran
};

/// One core does not reach the bandwidth of memory, so a second thread copies while the loop is
/// behind. It starts when it is first wanted. One for each transport.
class SecondCopyThread {
 public:
  /// The thread, if it should make the next copy of `bytes`, or null. `waiting`: the copies behind
  /// that one. `running`: copies of this session that the thread has.
  IoThreads* take(uint64_t bytes, size_t waiting, size_t running, const Clock* clock);

 private:
  // The first bytes of a run are a first layer, which should not wait for a thread to wake up.
  static constexpr uint64_t kRunBytesMin = uint64_t{2} << 20;
  static constexpr size_t kRunningMax = 3;
  uint64_t run_bytes_ = 0;    // copied since both threads last had nothing to copy
  bool more_waited_ = false;  // at the last call
  bool tried_ = false;
  std::unique_ptr<IoThreads> thread_;  // null after a try: one CPU, or the system refuses
};

class ShmCopier {
 public:
  /// `io_threads` may be null. `progressed` runs after each copy of an I/O thread has ended.
  ShmCopier(Loop* loop, IoThreads* io_threads, Task progressed)
      : loop_(loop), io_threads_(io_threads), progressed_(std::move(progressed)) {}
  /// Requires that no copy is running.
  ~ShmCopier();

  /// The next copy, for the caller to fill in. Valid until start() or the next call.
  ShmCopy* prepare(uint64_t tag, uint64_t bytes);
  /// Starts the prepared copy. Calls `ended(copy)` when it is complete, maybe inside this call.
  /// `thread`, if given, makes the copy.
  template <class Ended>
  void start(Ended ended, IoThreads* thread = nullptr) {
    if (thread == nullptr && next_.bytes >= kHandOverBytesMin) thread = io_threads_;
    if (thread != nullptr) return hand_over(thread, std::move(ended));
    run(&next_);
    next_.files.clear();
    ended(next_);
  }
  /// Copies on I/O threads.
  size_t running() const { return running_.size(); }
  /// Whether the threads need more work. Copies that wait elsewhere can still be cancelled.
  bool has_room() const;
  /// Whether a running copy reads or writes part of `memory`.
  bool borrows(std::span<const std::byte> memory) const;
  /// Completes `op` on a later turn, when no copy with this tag is running.
  void quiesce(uint64_t tag, Op* op);

 private:
  static void run(ShmCopy* copy);
  void hand_over(IoThreads* thread, std::function<void(const ShmCopy&)> ended);
  void complete_quiesces();

  Loop* const loop_;
  IoThreads* const io_threads_;
  const Task progressed_;
  ShmCopy next_;  // its vectors keep their memory from one small copy to the next
  std::list<ShmCopy> running_;
  std::vector<std::pair<uint64_t, Op*>> quiesces_;  // with their tags
};
}  // namespace terrace
