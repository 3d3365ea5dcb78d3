#include "base/system/directory_lock.h"

#include <fcntl.h>
#include <sys/file.h>

#include <cerrno>
#include <filesystem>

namespace terrace {

StatusOr<Fd> lock_data_directory(const std::string& directory, const std::string& in_use) {
  std::error_code failed;
  std::filesystem::create_directories(directory, failed);
  if (failed) return errno_status(failed.value(), "create the data directory " + directory);
  Fd lock(::open(directory.c_str(), O_RDONLY | O_DIRECTORY | O_CLOEXEC));
  if (!lock) return errno_status(errno, "open " + directory);
  if (::flock(lock.get(), LOCK_EX | LOCK_NB) != 0) {
    return error(StatusCode::kFailedPrecondition, in_use);
  }
  return lock;
}
}  // namespace terrace
