// Waits for one asynchronous step of the node's shutdown. Loop thread only.
#pragma once
#include <cstdint>
#include <cstdlib>
#include <functional>
#include <utility>

#include "base/loop/loop.h"
#include "base/system/log.h"

namespace terrace {

/// An asynchronous step of the shutdown. wait() turns the loop until it is done.
class ShutdownStep final : public Op {
 public:
  /// Returns a number that changes while the step works.
  using Progress = std::function<uint64_t()>;

  void done(Status result) override {
    if (!result.ok()) log_warning("event=shutdown_step error=\"{}\"", result.to_string());
    finished_ = true;
  }
  /// False: the step has made no progress for the `timeout`. `progress` may be empty.
  bool wait(Loop* loop, Nanos timeout, const Progress& progress = nullptr) {
    Nanos until = loop->now() + timeout;
    uint64_t seen = 0;
    while (!finished_ && loop->now() < until) {
      loop->turn(milliseconds(10));
      const uint64_t before = std::exchange(seen, progress ? progress() : 0);
      if (seen != before) until = loop->now() + timeout;
    }
    return finished_;
  }

 private:
  bool finished_ = false;
};

/// Closes a part of the node, if there is one. If that does not end, the kernel may still access
/// memory that would be freed next. Then the process exits here, which is always safe for stored
/// data.
template <class Part>
void close_part(Part* part, Loop* loop, const char* name,
                const ShutdownStep::Progress& progress = nullptr) {
  constexpr Nanos kCloseTimeout = seconds(30);
  if (part == nullptr) return;
  ShutdownStep closed;
  part->close(&closed);
  if (closed.wait(loop, kCloseTimeout, progress)) return;
  log_error("event=shutdown_stuck step={}", name);
  std::_Exit(1);
}
}  // namespace terrace
