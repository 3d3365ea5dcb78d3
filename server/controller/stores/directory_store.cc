#include "server/controller/stores/directory_store.h"

#include <fcntl.h>
#include <unistd.h>

#include <cerrno>
#include <utility>

#include "base/system/directory_lock.h"
#include "base/system/durable_file.h"

namespace terrace {
namespace {
constexpr size_t kBytesMax = size_t{16} << 20;
constexpr off_t kCheckedBytes = 64 << 10;  // a little more than one version

const char* file_of_part(StoredPart part) {
  if (part == StoredPart::purges) return "PURGES";
  if (part == StoredPart::tenants) return "TENANTS";
  return part == StoredPart::parameters ? "PARAMETERS" : "MEMBERS";
}
}  // namespace

StatusOr<std::unique_ptr<DirectoryStore>> DirectoryStore::open(const std::string& directory) {
  if (directory.empty()) return std::unique_ptr<DirectoryStore>(new DirectoryStore({}, Fd()));
  const std::string in_use = "another controller uses the data directory " + directory +
                             ": stop it, or give this one a directory of its own";
  TERRACE_ASSIGN_OR_RETURN(Fd lock, lock_data_directory(directory, in_use));
  return std::unique_ptr<DirectoryStore>(new DirectoryStore(directory, std::move(lock)));
}

std::string DirectoryStore::path(StoredPart part) const {
  return directory_ + "/" + file_of_part(part);
}

/// Reserves space in place of writing, so that a check each second does not wear the device.
Status DirectoryStore::check() {
  if (directory_.empty()) return ok_status();
  const std::string probe = path(StoredPart::parameters) + ".check";
  const Fd fd(::open(probe.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
  if (!fd) return errno_status(errno, "create " + probe);
  const int failed = ::posix_fallocate(fd.get(), 0, kCheckedBytes);
  ::unlink(probe.c_str());
  return failed == 0 ? ok_status() : errno_status(failed, "reserve space in " + directory_);
}

StatusOr<std::string> DirectoryStore::load(StoredPart part) {
  if (directory_.empty()) return error(StatusCode::kNotFound, "nothing outlives the process");
  return read_whole(path(part), kBytesMax);
}

Status DirectoryStore::save(StoredPart part, const std::string& bytes) {
  return directory_.empty() ? ok_status() : write_durably(directory_, file_of_part(part), bytes);
}

StatusOr<std::string> DirectoryStore::set_aside(StoredPart part) {
  return move_aside(path(part));
}
}  // namespace terrace
