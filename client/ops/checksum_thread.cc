#include "client/ops/checksum_thread.h"

#include <utility>

#include "base/system/cpu.h"

namespace terrace {

IoThreads* ChecksumThread::for_put(uint64_t bytes) {
  if (bytes < kPutBytesMin) return nullptr;
  if (std::exchange(may_start_, false) && count_cpus({}) > 1) {
    StatusOr<std::unique_ptr<IoThreads>> started = IoThreads::start(1, {}, &clock_);
    if (started.ok()) thread_ = *std::move(started);
  }
  return thread_.get();
}
}  // namespace terrace
