// Runs the copies that placement asks for on a thread of its own, so that no operation of the
// engine waits for them. The thread and the buffer exist from the first job on. Thread-safe.
#pragma once
#include <cstdint>
#include <memory>

#include "client/copies/copier.h"
#include "client/session/counters.h"

namespace terrace {

class BackgroundCopier {
 public:
  /// `submitter` and `counters` outlive this object.
  BackgroundCopier(Submitter* submitter, uint64_t buffer_bytes, ClientCounters* counters);
  ~BackgroundCopier();
  /// Returns at once. Drops a job that finds the queue full, or that was done a moment ago.
  void add(CopyJob job);
  /// Cancels the running job, and returns when the thread has ended. The client must still be open.
  /// Idempotent.
  void close();

 private:
  struct State;
  const std::unique_ptr<State> state_;
};
}  // namespace terrace
