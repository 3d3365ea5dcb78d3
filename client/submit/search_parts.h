// Turns the parts of an engine's prompt into those of a search. No I/O.
#pragma once
#include <span>
#include <vector>

#include "client/named_types.h"
#include "client/prompt_types.h"
#include "client/routing/search_part.h"

namespace terrace {

std::vector<SearchPart> search_parts(std::span<const PromptPart> parts);
/// One for each shard. It derives no key yet. `tenant` outlives the result. kInvalidArgument: a
/// part without shards, a namespace that is not open, or a name that is too long.
StatusOr<std::vector<SearchPart>> search_parts(const OpenedNamespaces& namespaces,
                                               std::string_view tenant,
                                               std::vector<NamedPart> parts);
/// kInvalidArgument: the parts break a rule of NamedPart::checkpoint_blocks. They have blocks, and
/// their block_tokens.
Status check_checkpoint_parts(std::span<const SearchPart> parts);
}  // namespace terrace
