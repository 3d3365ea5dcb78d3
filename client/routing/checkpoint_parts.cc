#include "client/routing/checkpoint_parts.h"

#include <algorithm>
#include <utility>

#include "client/routing/chunk_infos.h"

namespace terrace {

CheckpointParts::CheckpointParts(std::vector<SearchPart> parts, const RunGrid& grid)
    : parts_(std::move(parts)), grid_(grid), derived_(parts_.size()) {
  size_t names = 0;
  for (size_t p = 0; p < parts_.size(); ++p) {
    if (!parts_[p].further_shard) {
      groups_.push_back({p, p, names});
      names += parts_[p].named->names->size();
    }
    ++groups_.back().end_part;
  }
  infos_.assign(names, {.code = StatusCode::kNotFound});
}

size_t CheckpointParts::first_token() const {
  size_t first = parts_.empty() ? 0 : SIZE_MAX;
  for (const SearchPart& part : parts_) {
    first = std::min(first, size_t{part.first} * part.block_tokens);
  }
  return first;
}

ChunkKey CheckpointParts::key_at(size_t part, size_t block) const {
  for (const Derived& each : derived_[part]) {
    const bool has_it = block >= each.first && block - each.first < each.keys.size();
    if (has_it) return each.keys[block - each.first];
  }
  return parts_[part].named->key(block);
}

SearchPart CheckpointParts::with_keys(size_t part, BlockRange blocks) const {
  SearchPart out = parts_[part];
  out.first += static_cast<uint32_t>(blocks.first);
  for (size_t i = blocks.first; i < blocks.end; ++i) out.keys.push_back(key_at(part, i));
  return out;
}

std::vector<SearchPart> CheckpointParts::parts_for(size_t run) {
  std::vector<SearchPart> parts;
  for (size_t p = 0; p < parts_.size(); ++p) {
    const BlockRange blocks = grid_.blocks_for(parts_[p], run);
    if (blocks.size() == 0) continue;
    parts.push_back(with_keys(p, blocks));
    derived_[p].push_back({blocks.first, parts.back().keys});
  }
  return parts;
}

std::vector<SearchPart> CheckpointParts::ask_for(size_t run) {
  asked_.clear();
  if (std::ranges::count(asked_runs_, run) > 0) return {};
  asked_runs_.push_back(run);
  asked_ = parts_for(run);
  return asked_;
}

void CheckpointParts::take(std::span<const KeyInfo> found) {
  if (asked_.empty()) return;
  const std::span<const KeyInfo> own = found.last(count_keys(asked_));
  const std::vector<KeyInfo> merged = merge_shards(asked_, {own.begin(), own.end()});
  std::span<const KeyInfo> rest = merged;
  for (const Group& group : groups_) {
    const BlockRange blocks = grid_.blocks_for(parts_[group.first_part], asked_runs_.back());
    const std::span<KeyInfo> to = std::span(infos_).subspan(group.first_info + blocks.first);
    std::ranges::copy(rest.first(blocks.size()), to.begin());
    rest = rest.subspan(blocks.size());
  }
}

std::vector<SearchPart> CheckpointParts::used(size_t hit_tokens) const {
  std::vector<SearchPart> used;
  for (const Group& group : groups_) {
    const SearchPart& part = parts_[group.first_part];
    BlockRange loaded = checkpoints_between(part, hit_tokens, hit_tokens);
    BlockRange stored = checkpoints_between(part, SIZE_MAX, SIZE_MAX);
    if (loaded.end >= stored.first) stored.first = std::exchange(loaded, {}).first;
    for (const BlockRange blocks : {loaded, stored}) {
      if (blocks.size() == 0) continue;
      for (size_t p = group.first_part; p < group.end_part; ++p) {
        used.push_back(with_keys(p, blocks));
      }
    }
  }
  return used;
}

std::vector<SearchPart> CheckpointParts::missing(size_t hit_tokens) const {
  std::vector<SearchPart> missing;
  for (const Group& group : groups_) {
    const BlockRange needed = checkpoints_between(parts_[group.first_part], hit_tokens, hit_tokens);
    size_t block = needed.first;
    while (block < needed.end && infos_[group.first_info + block].code == StatusCode::kOk) ++block;
    if (block == needed.end) continue;
    for (size_t p = group.first_part; p < group.end_part; ++p) {
      missing.push_back(with_keys(p, {block, block + 1}));
    }
  }
  return missing;
}

/// All shards of a block count like its first one.
uint64_t CheckpointParts::bytes_saved(size_t hit_tokens) const {
  uint64_t saved = 0;
  for (const Group& group : groups_) {
    const SearchPart& part = parts_[group.first_part];
    const size_t end = checkpoints_between(part, hit_tokens, hit_tokens).end;
    for (size_t i = end - std::min<size_t>(end, part.trailing); i < end; ++i) {
      const KeyInfo& info = infos_[group.first_info + i];
      if (info.code != StatusCode::kOk || info.bytes >= part.whole_bytes) continue;
      saved += (part.whole_bytes - info.bytes) * (group.end_part - group.first_part);
    }
  }
  return saved;
}
}  // namespace terrace
