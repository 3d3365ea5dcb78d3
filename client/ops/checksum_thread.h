// The thread that computes the checksums of long puts over TCP, for a client without I/O threads.
// Sending alone keeps its loop busy.
// Thread-confined to the loop.
#pragma once
#include <cstdint>
#include <memory>

#include "base/clock.h"
#include "base/limits.h"
#include "base/loop/io_threads.h"

namespace terrace {

class ChecksumThread {
 public:
  /// A shorter put would wait longer for its first checksums than the thread saves it.
  static constexpr uint64_t kPutBytesMin = 8 * kMiB;

  explicit ChecksumThread(bool is_allowed) : may_start_(is_allowed) {}
  /// The thread, which starts when it is first wanted. Null: the loop computes the checksums,
  /// because the put is short, the client has one CPU, or the thread is not allowed or was refused.
  IoThreads* for_put(uint64_t bytes);

 private:
  const SystemClock clock_;
  bool may_start_;
  std::unique_ptr<IoThreads> thread_;
};
}  // namespace terrace
