// Memory files: memory with a descriptor, which other processes can map. Thread-safe.
#pragma once
#include <fcntl.h>
#include <sys/mman.h>

#include <cstddef>
#include <cstdint>
#include <span>

#include "base/status.h"
#include "base/system/handle.h"

// The build with conda-forge's packages has the headers of Linux 4.18, which lack these.
#ifndef F_SEAL_FUTURE_WRITE
#define F_SEAL_FUTURE_WRITE 0x0010
#endif
#ifndef MADV_POPULATE_READ
#define MADV_POPULATE_READ 22
#endif
#ifndef MADV_POPULATE_WRITE
#define MADV_POPULATE_WRITE 23
#endif
#ifndef MADV_COLLAPSE
#define MADV_COLLAPSE 25
#endif

namespace terrace {

/// A new memory file of `bytes` zeros. It cannot shrink or grow, and its seals cannot be removed.
/// Only processes of the same user can reopen it for writing. `huge_pages`: from the machine's
/// reserved huge pages. Errors are errno's (kResourceExhausted for memory and descriptors), with
/// the name and the size.
StatusOr<Fd> make_memory_file(const char* name, uint64_t bytes, bool huge_pages = false);
/// Replaces `memory`, whole pages that this process has mapped, by a new memory file of zeros.
/// Nothing else can write to the file. Errors as above; `memory` then stays usable.
StatusOr<Fd> move_to_sealed_file(const char* name, std::span<std::byte> memory);
/// Whether it is such a file. Its owner then cannot make a reader crash, or pay for its pages.
bool is_sealed_file(const Fd& file);
/// A new read-only descriptor of the same file. A duplicated descriptor would keep the write
/// access. kUnavailable if /proc is missing; other errors are errno's.
StatusOr<Fd> reopen_read_only(const Fd& file);

/// Most hosts give memory files transparent huge pages only on request. This makes them of
/// `memory`, a shared mapping whose address equals its offset modulo their size. The rest at its
/// ends stays as it is. An error: the kernel has made only some, or none, as before Linux 6.1.
Status make_huge_pages(std::span<std::byte> memory);
/// Tries that with one page.
Status try_huge_page();
}  // namespace terrace
