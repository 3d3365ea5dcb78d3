// The log lines that gRPC and Protobuf write by themselves.
#pragma once

namespace terrace {

/// Turns them off for the whole process, so it is for programs and not for the SDK. Call it before
/// other threads start.
void silence_library_logs();
}  // namespace terrace
