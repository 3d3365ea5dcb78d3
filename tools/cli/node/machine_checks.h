// Checks whether a machine has what a node and its clients need. Each check blocks for at most a
// second or two, makes no lasting change and needs no privileges.
#pragma once
#include <cstdint>
#include <string>
#include <vector>

#include "tools/cli/verdict.h"

namespace terrace {

const char* name_of(Verdict verdict);

/// io_uring with zero-copy send. Without it the event loop uses epoll, which is a warning only.
Check check_io_uring();
/// How much memory may be locked.
Check check_memlock();
Check check_huge_pages();
/// The limit of open files. A node needs one per connection and slab.
Check check_open_files();
/// O_DIRECT writes and flushes in `directory`, to a file without a name.
Check check_direct_io(const std::string& directory);
/// Whether 127.0.0.1:`port` is free. `ours`: the node that was reached uses it, which is fine too.
Check check_port(uint16_t port, bool ours);
/// Whether the monotonic clock is fast to read, and the wall clock synchronised.
Check check_clock();
/// The versions of the kernel and of this program.
Check check_versions();
/// CRC32C in hardware, and which way to compute it is the fastest.
Check check_cpu();
}  // namespace terrace
