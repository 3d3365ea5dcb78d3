#include "client/routing/search_part.h"

#include <algorithm>

namespace terrace {

ChunkKey KeyNames::key(size_t index) const {
  return *ns->raw_key(tenant, std::string((*names)[index]) + suffix);
}

SearchPart SearchPart::without_keys() const {
  SearchPart empty{ns, {}, trailing, block_tokens, whole_bytes};
  empty.first = first;
  empty.checkpoint_blocks = checkpoint_blocks;
  return empty;
}

size_t SearchPart::keys_for(const SearchPart& lead, size_t blocks) const {
  if (blocks >= lead.keys.size()) return keys.size();
  if (tail) return 0;
  const size_t count = block_tokens == 0 ? blocks : blocks * lead.block_tokens / block_tokens;
  return std::min(count - std::min<size_t>(count, first), keys.size());
}

size_t count_keys(std::span<const SearchPart> parts) {
  size_t keys = 0;
  for (const SearchPart& part : parts) keys += part.keys.size();
  return keys;
}

std::span<const SearchPart> chunk_parts(std::span<const SearchPart> parts) {
  const auto is_other = [](const SearchPart& part) {
    return part.has_checkpoints() || part.repeated;
  };
  return {parts.begin(), std::ranges::find_if(parts, is_other)};
}

BlockRange RunGrid::blocks_for(const SearchPart& part, size_t run) const {
  const size_t begin = run * run_tokens;
  const size_t end = begin + run_tokens;
  if (!part.has_checkpoints()) return {begin / part.block_tokens, end / part.block_tokens};
  return checkpoints_between(part, begin, run < runs ? end - block_tokens : SIZE_MAX);
}

BlockRange checkpoints_between(const SearchPart& part, size_t first, size_t last) {
  const auto names_before = [&part](size_t tokens) {
    const size_t blocks = std::max<size_t>(tokens / part.block_tokens, part.first);
    return std::min(blocks - part.first, part.named->names->size());
  };
  const size_t first_end = names_before(first);
  return {first_end - std::min<size_t>(first_end, part.checkpoint_blocks), names_before(last)};
}
}  // namespace terrace
