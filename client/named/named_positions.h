// Derives from the names of blocks where their objects stand in the prompt. Pure.
#pragma once
#include <vector>

#include "base/prompt_position.h"
#include "client/named_types.h"

namespace terrace {

/// One for each block, after NamedBatches::check(). They do not depend on the shards, so ranks
/// that save separately state the same.
std::vector<PromptPosition> positions_of(const NamedBlocks& named);
}  // namespace terrace
