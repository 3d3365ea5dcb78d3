// Measures Redis for comparison: Debian's redis-server on loopback, which stores as many bytes as
// the node, in values of 2 MiB. The clients receive every byte. Blocking; single-threaded.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "tools/cli/child_process.h"
#include "tools/evaluation/bench/math.h"

struct redisContext;

namespace terrace {

class RedisPeer {
 public:
  /// Starts redis-server and stores `content`. If that fails, fetch_for() returns the error.
  RedisPeer(std::span<const std::byte> content, uint32_t connections);

  enum class Receiver {
    hiredis,  // as programs do: one connection; hiredis allocates each value, and we copy it
    direct,   // what the server alone can do: all connections, straight into the destination
  };
  /// GETs the values repeatedly, four in flight, each to its offset in `into`, which must be as
  /// long as the content. kUnavailable: redis-server is not installed or did not answer.
  StatusOr<Figure> fetch_for(Nanos duration, std::span<std::byte> into, Receiver receiver);

 private:
  Status start(std::span<const std::byte> content, uint32_t connections);

  ChildProcess server_;
  std::vector<std::shared_ptr<redisContext>> connections_;
  Status status_;  // the first error
};
}  // namespace terrace
