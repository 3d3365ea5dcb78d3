// Whether gRPC is usable in this process.
#pragma once
#include "base/status.h"

namespace terrace {

/// kFailedPrecondition: this process was forked while gRPC ran in its parent. The child has gRPC's
/// locks and its epoll descriptor, but not its threads, so a call would hang or abort. Only forks
/// after the first call count. Thread-safe.
Status check_grpc_not_inherited();
}  // namespace terrace
