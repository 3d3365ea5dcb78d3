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
  template <class Ended>
  void start(Ended ended) {
    if (io_threads_ != nullptr && next_.bytes >= kHandOverBytesMin) {
      return hand_over(std::move(ended));
    }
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
  void hand_over(std::function<void(const ShmCopy&)> ended);
  void complete_quiesces();

  Loop* const loop_;
  IoThreads* const io_threads_;
  const Task progressed_;
  ShmCopy next_;  // its vectors keep their memory from one small copy to the next
  std::list<ShmCopy> running_;
  std::vector<std::pair<uint64_t, Op*>> quiesces_;  // with their tags
};
}  // namespace terrace
