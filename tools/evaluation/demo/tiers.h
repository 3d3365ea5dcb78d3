// `terrace demo --tiers`: moves a set of objects through all tiers of a real node and back. Also
// shows a kill of the node, a TTL, pins and an erase.
#pragma once
#include <string>

#include "tools/cli/command.h"

namespace terrace {
/// `directory`: for the node's files; must be on a disk. Returns the exit code.
int run_tier_demo(const std::string& directory, const Globals& globals);
}  // namespace terrace
