#include "base/system/memory_file.h"

#include <fcntl.h>
#include <linux/magic.h>
#include <linux/memfd.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/vfs.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <string>

#include "base/limits.h"
#include "base/system/machine_memory.h"

namespace terrace {
namespace {
/// The last one also forbids holes.
constexpr int kSealsForReaders = F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_FUTURE_WRITE;

size_t bytes_to_huge_page(const void* address) {
  return (kHugePageBytes - reinterpret_cast<uintptr_t>(address) % kHugePageBytes) % kHugePageBytes;
}
}  // namespace

StatusOr<Fd> make_memory_file(const char* name, uint64_t bytes, bool huge_pages) {
  // The default size may be another: 512 MiB on arm64 with pages of 64 KiB.
  static_assert(kHugePageBytes == 2 * kMiB);
  constexpr unsigned kReservedPages = MFD_HUGETLB | MFD_HUGE_2MB;
  const unsigned flags = MFD_CLOEXEC | MFD_ALLOW_SEALING | (huge_pages ? kReservedPages : 0u);
  Fd file(::memfd_create(name, flags));
  // The mode matters because a process that receives a read-only descriptor could otherwise reopen
  // the file for writing.
  if (!file || ::fchmod(file.get(), S_IRUSR | S_IWUSR) != 0 ||
      ::ftruncate(file.get(), static_cast<off_t>(bytes)) != 0 ||
      ::fcntl(file.get(), F_ADD_SEALS, F_SEAL_SHRINK | F_SEAL_GROW | F_SEAL_SEAL) != 0) {
    return errno_status(errno, std::string(name) + " of " + std::to_string(bytes) + " bytes");
  }
  return file;
}

StatusOr<Fd> move_to_sealed_file(const char* name, std::span<std::byte> memory) {
  Fd file(::memfd_create(name, MFD_CLOEXEC | MFD_ALLOW_SEALING));
  const auto failed = [&] {
    return errno_status(errno,
                        std::string(name) + " of " + std::to_string(memory.size()) + " bytes");
  };
  if (!file) return failed();
  // In steps, because a signal undoes the whole call.
  constexpr size_t kStepBytes = size_t{4} << 20;
  for (size_t at = 0; at < memory.size(); at += kStepBytes) {
    const auto bytes = static_cast<off_t>(std::min(kStepBytes, memory.size() - at));
    while (::fallocate(file.get(), 0, static_cast<off_t>(at), bytes) != 0) {
      if (errno != EINTR) return failed();
    }
  }
  if (::mmap(memory.data(), memory.size(), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED,
             file.get(), 0) == MAP_FAILED ||
      ::fcntl(file.get(), F_ADD_SEALS, kSealsForReaders) != 0) {
    return failed();
  }
  return file;
}

bool is_sealed_file(const Fd& file) {
  struct stat size {};
  struct statfs system {};
  const int seals = ::fcntl(file.get(), F_GET_SEALS);
  return seals >= 0 && (seals & kSealsForReaders) == kSealsForReaders &&
         ::fstatfs(file.get(), &system) == 0 && system.f_type == TMPFS_MAGIC &&
         ::fstat(file.get(), &size) == 0 && size.st_blocks * S_BLKSIZE >= size.st_size;
}

StatusOr<Fd> reopen_read_only(const Fd& file) {
  const std::string path = "/proc/self/fd/" + std::to_string(file.get());
  Fd read_only(::open(path.c_str(), O_RDONLY | O_CLOEXEC));
  if (read_only) return read_only;
  const int why = errno;
  if (why == ENOENT) {
    return error(StatusCode::kUnavailable, "opening memory to read: " + path + " is not there");
  }
  return errno_status(why, "opening " + path + " to read");
}

Status make_huge_pages(std::span<std::byte> memory) {
  const size_t before = bytes_to_huge_page(memory.data());
  if (memory.size() < before + kHugePageBytes) return ok_status();
  if (const uint64_t bytes = transparent_huge_page_bytes(); bytes != kHugePageBytes) {
    return error(StatusCode::kUnavailable, "this kernel's transparent huge pages have " +
                                               std::to_string(bytes / kMiB) + " MiB, not 2 MiB");
  }
  memory = memory.subspan(before, (memory.size() - before) / kHugePageBytes * kHugePageBytes);
  for (size_t at = 0; at < memory.size(); at += kHugePageBytes) {
    (void)::madvise(memory.data() + at, 1, MADV_POPULATE_WRITE);  // the kernel needs a first page
  }
  if (::madvise(memory.data(), memory.size(), MADV_COLLAPSE) == 0) return ok_status();
  return errno_status(errno, "MADV_COLLAPSE");
}

Status try_huge_page() {
  TERRACE_ASSIGN_OR_RETURN(const Fd file, make_memory_file("terrace-probe", kHugePageBytes));
  void* const room =
      ::mmap(nullptr, 2 * kHugePageBytes, PROT_NONE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
  if (room == MAP_FAILED) return errno_status(errno, "mmap");
  std::byte* const page = static_cast<std::byte*>(room) + bytes_to_huge_page(room);
  const bool mapped = ::mmap(page, kHugePageBytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_FIXED,
                             file.get(), 0) != MAP_FAILED;
  Status made = mapped ? make_huge_pages({page, kHugePageBytes}) : errno_status(errno, "mmap");
  ::munmap(room, 2 * kHugePageBytes);
  return made;
}
}  // namespace terrace
