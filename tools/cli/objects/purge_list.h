// `terrace purge --list`: shows a tenant's purges, and which nodes have not finished them.
#pragma once
#include "tools/cli/command.h"

namespace terrace {
/// Returns the exit code. Blocking.
int list_purges(const Globals& globals);
}  // namespace terrace
