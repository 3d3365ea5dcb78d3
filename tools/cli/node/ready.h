// `terrace node ready`: whether engines can use a node, for example after its restart.
#pragma once
#include "tools/cli/commands.h"

namespace terrace {
void add_node_ready(const Command& node, Invocation* invocation);
}  // namespace terrace
