// Directories for the files of the nodes that replay, the demo and benchmarks start. Nothing of
// them stays on the disk, whatever ends the command.
#pragma once
#include <string>

#include "base/status.h"
#include "base/system/handle.h"

namespace terrace {

/// A new, empty directory. The destructor deletes it and its contents, and so do the signals of
/// tools/cli/clean_up.h. After SIGKILL or a power cut the next create() with this parent does. The
/// default parent is /var/tmp, because /tmp may not be on a disk.
class TemporaryDirectory {
 public:
  static StatusOr<TemporaryDirectory> create(const std::string& purpose,
                                             const std::string& parent = "/var/tmp");
  TemporaryDirectory(TemporaryDirectory&& other) noexcept
      : path_(std::move(other.path_)), lock_(std::move(other.lock_)) {
    other.path_.clear();
  }
  TemporaryDirectory& operator=(TemporaryDirectory&&) = delete;
  ~TemporaryDirectory();
  const std::string& path() const { return path_; }

 private:
  TemporaryDirectory(std::string path, Fd lock) : path_(std::move(path)), lock_(std::move(lock)) {}
  std::string path_;
  Fd lock_;  // of the file that marks the directory as one in use
};
}  // namespace terrace
