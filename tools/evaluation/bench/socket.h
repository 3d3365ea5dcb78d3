// Measures the ceiling of TCP on this machine: plain sockets on loopback, with one thread at each
// end. All functions block.
#pragma once
#include <cstddef>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/handle.h"
#include "tools/evaluation/bench/math.h"
#include "tools/evaluation/latencies.h"

namespace terrace {

/// Both ends of TCP connections over loopback, with TCP_NODELAY and buffers that the kernel sizes.
struct SocketPairs {
  std::vector<Fd> left;
  std::vector<Fd> right;
};
StatusOr<SocketPairs> connect_pairs(uint32_t connections);

struct StreamOptions {
  uint32_t connections = 2;
  Nanos duration{0};
  double bytes_per_s_max = 0;       // 0: unlimited
  Latencies* piece_gaps = nullptr;  // receives the times between pieces; may be null
};
/// Sends `from` in pieces of 1 MiB over all connections, each piece to the same offset of `into`,
/// which must have the same size. Repeats this until `duration` has passed.
StatusOr<Figure> stream_over_sockets(const StreamOptions& options, std::span<const std::byte> from,
                                     std::span<std::byte> into);

struct PingPongOptions {
  size_t request_bytes = 0;
  size_t reply_bytes = 0;
  uint32_t depth = 1;  // requests in flight on the one connection
  Nanos duration{0};
  Nanos interval{0};  // not 0: a request is due so often, and its latency counts from then
};
struct PingPong {
  double seconds = 0;
  Nanos cpu{0};
  Latencies latencies;  // of all round trips
};
/// Exchanges requests and replies of these sizes over one connection. A separate thread answers.
StatusOr<PingPong> ping_pong_over_sockets(const PingPongOptions& options);
}  // namespace terrace
