#include "client/submit/search_parts.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "client/submit/argument_checks.h"

namespace terrace {

std::vector<SearchPart> search_parts(std::span<const PromptPart> parts) {
  std::vector<SearchPart> own;
  own.reserve(parts.size());
  for (const PromptPart& part : parts)
    own.push_back({part.ns, {part.keys.begin(), part.keys.end()}, part.trailing});
  return own;
}

StatusOr<std::vector<SearchPart>> search_parts(const OpenedNamespaces& namespaces,
                                               std::string_view tenant,
                                               std::vector<NamedPart> parts) {
  std::vector<SearchPart> own;
  for (NamedPart& part : parts) {
    if (part.shards.empty() || (part.first > 0 && part.trailing == 0)) {
      return bad_request("lookup_named: a part needs a shard, and `first` needs `trailing`");
    }
    const uint32_t checkpoint_blocks = part.names.size() > 0 ? part.checkpoint_blocks : 0;
    const auto names = std::make_shared<const Names>(std::move(part.names));
    size_t longest = 0;
    for (size_t i = 0; i < names->size(); ++i) longest = std::max(longest, (*names)[i].size());
    for (const NamedShard& shard : part.shards) {
      TERRACE_ASSIGN_OR_RETURN(const auto ns, namespaces.find(shard.ns));
      // So no later derivation can fail.
      TERRACE_RETURN_IF_ERROR(
          ns->raw_key(tenant, std::string(longest, ' ') + shard.suffix).status());
      SearchPart& its = own.emplace_back(SearchPart{shard.ns, {}, part.trailing});
      its.keys.resize(checkpoint_blocks == 0 ? names->size() : 0);
      its.checkpoint_blocks = checkpoint_blocks;
      its.first = part.first;
      its.claimed = std::min<size_t>(part.claimed, its.keys.size());
      its.further_shard = &shard != part.shards.data();
      its.named = KeyNames{ns, std::string(tenant), names, longest, shard.suffix};
    }
  }
  return own;
}

Status check_checkpoint_parts(std::span<const SearchPart> parts) {
  const auto first = std::ranges::find_if(parts, &SearchPart::has_checkpoints);
  if (first == parts.end()) return ok_status();
  const auto is_valid = [](const SearchPart& part) {
    return part.has_checkpoints() && part.trailing > 0 && part.block_tokens > 0;
  };
  const auto differ = [](const SearchPart& before, const SearchPart& part) {
    return part.further_shard && part.block_tokens != before.block_tokens;
  };
  if (std::adjacent_find(first, parts.end(), differ) != parts.end()) {
    return bad_request(
        "lookup_named: the shards of a part with `checkpoint_blocks` differ in tokens_per_chunk");
  }
  const bool has_lead = parts[0].trailing == 0 && parts[0].block_tokens > 0;
  if (has_lead && std::all_of(first, parts.end(), is_valid)) return ok_status();
  return bad_request(
      "lookup_named: parts with `checkpoint_blocks` need `trailing`, and must come last. The first "
      "part must have blocks and no `trailing`, and the namespaces need tokens_per_chunk");
}
}  // namespace terrace
