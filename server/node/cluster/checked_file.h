// Files of the data directory whose contents a node can learn again, so that it does without a
// damaged one. docs/reference/formats.md has the format. Blocking; any thread.
#pragma once
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"

namespace terrace {

/// Also logs a failure. Does nothing if `directory` is empty.
Status save_checked_file(const std::string& directory, const std::string& name,
                         std::string_view content);
/// nullopt: there is no such directory or file, or the file cannot be used, which is logged.
std::optional<std::string> load_checked_file(const std::string& directory, const std::string& name);
}  // namespace terrace
