// Measures the ceiling of TLS on this machine: OpenSSL over a plain socket on loopback, with one
// thread at each end and the cipher that nodes prefer. Blocking.
#pragma once
#include <cstddef>
#include <span>

#include "base/clock.h"
#include "base/status.h"
#include "tools/evaluation/bench/math.h"

namespace terrace {

/// As stream_over_sockets(). kUnavailable: OpenSSL has failed.
StatusOr<Figure> stream_over_tls(Nanos duration, std::span<const std::byte> from,
                                 std::span<std::byte> into);
}  // namespace terrace
