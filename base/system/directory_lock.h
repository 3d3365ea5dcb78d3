// Keeps a second process out of a data directory. Blocking; any thread.
#pragma once
#include <string>

#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

/// Creates the directory if it is missing, and opens it. The lock lasts as long as the descriptor.
/// kFailedPrecondition with the message `in_use`: another process has the lock.
StatusOr<Fd> lock_data_directory(const std::string& directory, const std::string& in_use);
}  // namespace terrace
