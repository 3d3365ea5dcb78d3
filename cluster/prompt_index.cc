#include "cluster/prompt_index.h"

namespace terrace {

uint32_t PromptIndex::forks_with(uint64_t last, uint64_t next) const {
  const Fork* const known = forks_.find(last);
  const Fork fork = known == nullptr ? Fork{} : *known;
  // An engine may search for one prompt several times in a row.
  return next == 0 || next == fork.next ? fork.count : fork.count + 1;
}

uint32_t PromptIndex::forked(uint64_t last, uint64_t next) {
  const uint32_t forks = forks_with(last, next);
  if (next != 0) forks_.use(last) = {next, forks};
  return forks;
}

void PromptIndex::add_hint(uint64_t block, NodeId holder) {
  std::array<NodeId, 2>& holders = hints_.use(block);
  if (holders[0] != holder) holders = {holder, holders[0]};
}

std::vector<HolderHint> PromptIndex::hints_for(std::span<const uint64_t> blocks) const {
  std::vector<HolderHint> hints;
  for (uint32_t position = 0; position < blocks.size(); ++position) {
    const auto* const holders = hints_.find(blocks[position]);
    if (holders == nullptr) continue;
    for (const NodeId holder : *holders) {
      if (holder != kAnyNode) hints.push_back({position, holder});
    }
  }
  return hints;
}
}  // namespace terrace
