#include "client/routing/search_part.h"

#include <algorithm>

namespace terrace {

ChunkKey KeyNames::key(size_t index) const {
  return *ns->raw_key(tenant, std::string((*names)[index]) + suffix);
}

size_t SearchPart::keys_for(const SearchPart& lead, size_t blocks) const {
  if (blocks >= lead.keys.size()) return keys.size();
  if (tail) return 0;
  const size_t count = block_tokens == 0 ? blocks : blocks * lead.block_tokens / block_tokens;
  return std::min(count - std::min<size_t>(count, first), keys.size());
}
}  // namespace terrace
