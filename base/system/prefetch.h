// Asks the CPU to load a cache line.
#pragma once

namespace terrace {

inline void prefetch_line(const void* address) {
  __builtin_prefetch(address);
  // GCC sees no effect in a function that only prefetches, and removes the calls to it.
  __asm__ volatile("");
}
}  // namespace terrace
