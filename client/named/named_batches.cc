#include "client/named/named_batches.h"

#include <algorithm>

#include "client/named/named_positions.h"

namespace terrace {
namespace {

/// RunBatches checks the rest, but would count the blocks behind a short run as a part of it.
Status check_inner_runs(const NamedBlocks& named, const NamespaceInfo* runs) {
  for (size_t object = 0; runs != nullptr && object < named.run_blocks.size(); ++object) {
    const uint64_t blocks = uint64_t{named.run_blocks[object]} + (object == 0 ? named.skipped : 0);
    const bool is_last = object + 1 == named.run_blocks.size();
    if (blocks == 0 || blocks == runs->run_chunks || (is_last && blocks < runs->run_chunks))
      continue;
    return error(StatusCode::kInvalidArgument,
                 "object " + std::to_string(object) + " has " + std::to_string(blocks) +
                     " blocks, but a run has " + std::to_string(runs->run_chunks));
  }
  return ok_status();
}
}  // namespace

Status NamedBatches::check(std::span<const NamedBlocks> named) {
  for (const NamedBlocks& each : named) {
    size_t blocks = 0;
    for (const uint32_t count : each.run_blocks) blocks += std::max(count, 1u);
    if (each.shards.empty() || blocks == 0 || each.names.size() != each.run_blocks.size() ||
        blocks != each.block_ids.size()) {
      return error(StatusCode::kInvalidArgument,
                   "a batch of " + std::to_string(each.shards.size()) + " shards has " +
                       std::to_string(each.names.size()) + " names for " +
                       std::to_string(each.run_blocks.size()) + " objects, and " +
                       std::to_string(each.block_ids.size()) + " ids for their " +
                       std::to_string(blocks) + " blocks; give one for each, and at least one");
    }
    if (each.skipped > 0 && each.run_blocks[0] == 0) {
      return error(StatusCode::kInvalidArgument, "a batch skips blocks, but begins with no run");
    }
  }
  return ok_status();
}

Status NamedBatches::add(const OpenedNamespaces& namespaces, std::string_view tenant,
                         const NamedBlocks& named) {
  const std::vector<PromptPosition>& positions = positions_.emplace_back(positions_of(named));
  for (const NamedShard& shard : named.shards) {
    TERRACE_ASSIGN_OR_RETURN(const auto ns, namespaces.find(shard.ns));
    TERRACE_RETURN_IF_ERROR(check_inner_runs(named, namespaces.runs_of(shard.ns).info.get()));
    Values& own = values_.emplace_back();
    own.names.reserve(named.names.size());  // raw_keys points into it
    own.keys.reserve(named.block_ids.size());
    own.raw_keys.reserve(named.block_ids.size());
    for (size_t object = 0; object < named.names.size(); ++object) {
      const std::string& name = own.names.emplace_back(named.names[object]).append(shard.suffix);
      TERRACE_ASSIGN_OR_RETURN(const ChunkKey key, ns->raw_key(tenant, name));
      const uint32_t in_run = named.run_blocks[object], blocks = std::max(in_run, 1u);
      if (in_run > 0)
        own.runs.push_back({key, std::ssize(own.keys) - (object == 0 ? named.skipped : 0)});
      own.keys.insert(own.keys.end(), blocks, key);
      own.raw_keys.insert(own.raw_keys.end(), blocks, name);
    }
    std::optional<ChunkKey> parent;
    if (named.parent) {
      TERRACE_ASSIGN_OR_RETURN(parent, ns->raw_key(tenant, *named.parent + shard.suffix));
    }
    batches_.push_back({.ns = shard.ns,
                        .pool = shard.pool,
                        .keys = own.keys,
                        .block_ids = named.block_ids,
                        .raw_keys = own.raw_keys,
                        .retention = named.retention,
                        .parent = parent,
                        .place = named.place,
                        .form = named.form,
                        .exact_first = named.exact_first,
                        .exact_last = named.exact_last,
                        .scores = {shard.scores, shard.score_heads, shard.score_tokens},
                        .runs = own.runs,
                        .positions = positions,
                        .claim_stamp = named.claim_stamp});
    further_shards_.push_back(&shard != named.shards.data());
  }
  return ok_status();
}
}  // namespace terrace
