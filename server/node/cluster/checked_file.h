// Files of the data directory whose contents a node can learn again, so that it does without a
// damaged one. docs/reference/formats.md has the format. Blocking; any thread.
#pragma once
#include <future>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/status.h"

namespace terrace {

/// Also logs a failure. Does nothing if `directory` is empty.
Status save_checked_file(const std::string& directory, const std::string& name,
                         std::string_view content);
/// nullopt: there is no such directory or file, or the file cannot be used, which is logged.
std::optional<std::string> load_checked_file(const std::string& directory, const std::string& name);

/// Saves versions of one file in their order, on other threads, because a busy disk must not delay
/// the caller. Its destructor waits for them. Thread-confined.
class CheckedFileSaver {
 public:
  CheckedFileSaver(std::string directory, std::string name)
      : directory_(std::move(directory)), name_(std::move(name)) {}
  std::optional<std::string> load() const { return load_checked_file(directory_, name_); }
  void save(std::string content);
  bool busy() const;

 private:
  const std::string directory_, name_;
  std::future<void> saving_;
};
}  // namespace terrace
