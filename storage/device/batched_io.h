// Runs long reads and writes of one file on threads. The requests of one turn form a batch, and end
// together. So the loop neither submits them, nor wakes for each. Thread-confined to the loop.
#pragma once
#include <memory>
#include <span>

#include "base/loop/workers.h"
#include "base/system/handle.h"

namespace terrace {

class BatchedIo {
 public:
  /// Uses a copy of `fd`. `loop` outlives this object. For up to `patience`, a batch waits for
  /// the end of the one before it, and grows meanwhile.
  BatchedIo(Loop* loop, int fd, Nanos patience);
  /// The requests that have not ended never do. The kernel may still use their memory.
  ~BatchedIo();

  /// As Loop::read() or Loop::write(), but it cannot be cancelled. The result is -EAGAIN if the
  /// system refuses a thread or a descriptor.
  void start(RequestKind kind, std::span<std::byte> memory, uint64_t offset, IoOp* op);

 private:
  struct Batch;
  void submit();

  Loop* const loop_;
  const Nanos patience_;
  const std::shared_ptr<const Fd> file_;  // a thread that hangs keeps it
  Workers workers_;
  std::shared_ptr<Batch> open_;  // takes new requests
  Timer submit_{[this] { submit(); }};
};
}  // namespace terrace
