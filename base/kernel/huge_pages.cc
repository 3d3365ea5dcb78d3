#include "base/kernel/huge_pages.h"

#include <sys/mman.h>

#include <cerrno>
#include <cstdint>

#include "base/limits.h"
#include "base/system/memory_file.h"

#ifndef MADV_POPULATE_WRITE
#define MADV_POPULATE_WRITE 23
#endif
#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

namespace terrace {
namespace {
size_t bytes_to_huge_page(const void* address) {
  return (kHugePageBytes - reinterpret_cast<uintptr_t>(address) % kHugePageBytes) % kHugePageBytes;
}
}  // namespace

Status make_huge_pages(std::span<std::byte> memory) {
  const size_t before = bytes_to_huge_page(memory.data());
  if (memory.size() < before + kHugePageBytes) return ok_status();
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
