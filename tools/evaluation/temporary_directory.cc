#include "tools/evaluation/temporary_directory.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>

#include <cerrno>
#include <cstdlib>
#include <filesystem>
#include <system_error>

#include "tools/cli/clean_up.h"

namespace terrace {
namespace {
namespace fs = std::filesystem;
constexpr std::string_view kNameBegin = "terrace-";
// The command that owns a directory holds a lock on this file, which the kernel drops with the
// process.
constexpr const char* kOwnerFile = "/OWNED-BY-A-TERRACE-COMMAND";

bool belongs_to_user(const struct stat& info, mode_t type) {
  return (info.st_mode & S_IFMT) == type && info.st_uid == ::geteuid();
}

/// The lock of a directory whose command has ended; null if this is none, or its command runs.
Fd lock_if_abandoned(const std::string& directory) {
  struct stat info {};
  if (::lstat(directory.c_str(), &info) != 0 || !belongs_to_user(info, S_IFDIR)) return Fd();
  Fd owner(::open((directory + kOwnerFile).c_str(), O_RDONLY | O_NOFOLLOW | O_CLOEXEC));
  if (!owner || ::fstat(owner.get(), &info) != 0 || !belongs_to_user(info, S_IFREG)) return Fd();
  return ::flock(owner.get(), LOCK_EX | LOCK_NB) == 0 ? std::move(owner) : Fd();
}

void remove_abandoned(const std::string& parent) {
  std::error_code failed;
  for (fs::directory_iterator it(parent, failed), end; !failed && it != end; it.increment(failed)) {
    if (!it->path().filename().string().starts_with(kNameBegin)) continue;
    const std::string directory = it->path().string();
    if (const Fd lock = lock_if_abandoned(directory)) remove_now(directory);
  }
}

/// Makes the owner's file and locks it. It gets its name last, so that no other command finds it
/// without the lock.
StatusOr<Fd> own(const std::string& directory) {
  const std::string unlocked = directory + "/owner";
  Fd owner(::open(unlocked.c_str(), O_RDONLY | O_CREAT | O_EXCL | O_CLOEXEC, 0600));
  if (!owner || ::flock(owner.get(), LOCK_EX | LOCK_NB) != 0 ||
      ::rename(unlocked.c_str(), (directory + kOwnerFile).c_str()) != 0) {
    return errno_status(errno, "make a locked file in " + directory);
  }
  return owner;
}
}  // namespace

StatusOr<TemporaryDirectory> TemporaryDirectory::create(const std::string& purpose,
                                                        const std::string& parent) {
  remove_abandoned(parent);
  std::string path = parent + "/" + std::string(kNameBegin) + purpose + "-XXXXXX";
  if (::mkdtemp(path.data()) == nullptr) return errno_status(errno, "make " + path);
  remove_at_end(path);
  StatusOr<Fd> lock = own(path);
  if (lock.ok()) return TemporaryDirectory(std::move(path), *std::move(lock));
  remove_now(path);
  return std::move(lock).status();
}

TemporaryDirectory::~TemporaryDirectory() {
  if (!path_.empty()) remove_now(path_);
}
}  // namespace terrace
