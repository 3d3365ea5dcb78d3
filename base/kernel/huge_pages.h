// Transparent huge pages for memory files. Most hosts give them none unless a program asks.
#pragma once
#include <cstddef>
#include <span>

#include "base/status.h"

namespace terrace {

/// Makes huge pages of `memory`, a shared mapping whose address equals its offset in the file
/// modulo their size. The rest at its ends stays as it is. An error: the kernel has made only some,
/// or none, as before Linux 6.1.
Status make_huge_pages(std::span<std::byte> memory);
/// Tries that with one page.
Status try_huge_page();
}  // namespace terrace
