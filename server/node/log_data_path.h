// Logs what the node has chosen at its start to move and check bytes.
#pragma once
#include "base/crc32c/choice.h"
#include "base/crc32c/store_choice.h"
#include "base/loop/io_threads.h"
#include "base/system/log.h"

namespace terrace {

/// `io_threads` may be null. `cpus`: as count_cpus().
inline void log_data_path(const Loop& loop, const IoThreads* io_threads, size_t cpus) {
  const char* const backend = name_of(loop.kind());
  if (loop.io_uring_refusal().empty()) {
    log_info("event=event_loop backend={}", backend);
  } else {
    log_warning("event=event_loop backend={} reason=\"{}\" cure=\"see terrace doctor\"", backend,
                loop.io_uring_refusal());
  }
  log_info("event=crc32c sum={} copy={} stores={}", crc32c_choice().sum.name,
           crc32c_choice().copy.name, name_of_stores());
  log_info("event=io_threads count={} cpus={}", io_threads == nullptr ? 0 : io_threads->count(),
           cpus);
}
}  // namespace terrace
