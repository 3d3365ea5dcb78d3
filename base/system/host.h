// Finds out from the kernel whether two processes run on the same machine.
#pragma once
#include <string>

namespace terrace {

/// A name for this boot of this kernel. With `network`, it also identifies the network namespace,
/// to which abstract sockets belong. Empty if /proc is not readable. Blocks while it reads one or
/// two files.
std::string host_identity(bool network);
/// What `hostname` prints, or "localhost".
std::string host_name();
}  // namespace terrace
