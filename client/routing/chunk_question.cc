#include "client/routing/chunk_question.h"

#include <algorithm>
#include <utility>

#include "base/bytes.h"
#include "base/limits.h"
#include "proto/data.pb.h"
#include "proto/message_kind.h"

namespace terrace {
namespace {
/// vLLM's hashes of 29,000 tokens. A turn that adds more takes seconds, so a round trip is little.
constexpr size_t kNamesBytesMax = size_t{64} << 10;
constexpr size_t kAllNamesBytesMax = 4 * kNamesBytesMax;  // of all messages
/// Those limits hold only 768 of SGLang's pages of one token, which is less than many answers. So
/// the home of a known conversation gets the names of so many tokens, within a higher limit.
constexpr size_t kNextTurnTokens = 4096;
constexpr size_t kNextTurnBytesMax = size_t{1} << 20;

size_t objects_per_chunk(const SearchPart& part) {
  return part.whole_bytes == 0 ? 1 : 2;
}

size_t blocks_in_run(const SearchPart& part, const RunGrid& grid) {
  return (grid.run_tokens + part.block_tokens - 1) / part.block_tokens;
}
}  // namespace

std::unique_ptr<ChunkQuestion> ChunkQuestion::of(std::span<const SearchPart> parts,
                                                 std::span<const SearchPart> checkpoints,
                                                 const RunGrid& grid) {
  if (grid.runs == 0 || grid.run_tokens == 0) return nullptr;
  ChunkQuestion question(grid);
  question.has_first_part_ = parts[0].runs.info != nullptr;
  for (const SearchPart& part : parts) {
    if (part.runs.info == nullptr) continue;
    const size_t run_tokens = size_t{part.runs.info->run_chunks} * part.block_tokens;
    if (run_tokens != grid.run_tokens || !question.add(part)) return nullptr;
  }
  for (const SearchPart& part : checkpoints) {
    if (!question.add(part)) return nullptr;
  }
  if (question.groups_.empty()) return nullptr;
  return std::make_unique<ChunkQuestion>(std::move(question));
}

/// False: the part has no names.
bool ChunkQuestion::add(const SearchPart& part) {
  if (!part.named) return false;
  const size_t blocks =
      std::min(blocks_in_run(part, grid_) + part.checkpoint_blocks, part.named->names->size());
  const size_t shards_max = kKeysPerRequestMax / (blocks * objects_per_chunk(part));
  const bool fits_last = part.further_shard && !groups_.empty() &&
                         groups_.back().part.ns == part.ns &&
                         groups_.back().part.named->names == part.named->names &&
                         groups_.back().suffixes.size() < shards_max;
  if (!fits_last) {
    groups_.push_back({part.without_keys(), {}, shards_max == 0});
    groups_.back().part.named = part.named;
  }
  groups_.back().suffixes.push_back(part.named->suffix);
  return true;
}

uint32_t ChunkQuestion::tail_keys(const ChunkMessage& message) const {
  if (!has_first_part_ || message.group > 0 || groups_[0].is_split) return 0;
  return static_cast<uint32_t>(blocks_in_run(groups_[0].part, grid_));
}

/// Of the names of one run.
size_t ChunkQuestion::run_bytes(const Group& group) const {
  return blocks_in_run(group.part, grid_) * (sizeof(uint32_t) + group.part.named->longest_name);
}

/// In all messages together.
size_t ChunkQuestion::bytes_for_each_run() const {
  size_t bytes = 0;
  for (const Group& group : groups_) bytes += run_bytes(group);
  return bytes;
}

size_t ChunkQuestion::fitting_runs() const {
  size_t fitting = std::min<size_t>(kKeysPerRequestMax, kAllNamesBytesMax / bytes_for_each_run());
  for (const Group& group : groups_) fitting = std::min(fitting, kNamesBytesMax / run_bytes(group));
  return std::clamp<size_t>(fitting, 1, grid_.runs);
}

RunRange ChunkQuestion::last_runs() const {
  return {grid_.runs - fitting_runs(), grid_.runs};
}

RunRange ChunkQuestion::runs_from(size_t stored, size_t expected) const {
  const size_t of_turn =
      std::min({kNextTurnTokens / grid_.run_tokens, kNextTurnBytesMax / bytes_for_each_run(),
                size_t{kKeysPerRequestMax}, grid_.runs});
  const size_t fitting = std::max(fitting_runs(), of_turn);
  const size_t first = std::max(stored, std::min(expected, grid_.runs - fitting));
  return {std::min(first, grid_.runs), std::min(first + fitting, grid_.runs)};
}

std::vector<ChunkMessage> ChunkQuestion::messages(RunRange runs) const {
  std::vector<ChunkMessage> messages;
  for (size_t group = 0; group < groups_.size(); ++group) {
    const SearchPart& part = groups_[group].part;
    const size_t objects = objects_per_chunk(part);
    const size_t end = grid_.blocks_for(part, runs.end - 1).end;
    const size_t names_max = groups_[group].is_split ? kKeysPerRequestMax / objects : end;
    size_t first = grid_.blocks_for(part, runs.first).first;
    do {
      const BlockRange names{first, std::min(first + names_max, end)};
      messages.push_back({group, names, objects > 1});
      first = names.end;
    } while (first < end);
  }
  return messages;
}

std::vector<size_t> ChunkQuestion::write(const ChunkMessage& message, RunRange runs,
                                         std::span<const ChunkKey> run_keys,
                                         proto::ChunksBehindRuns* out) const {
  const SearchPart& part = groups_[message.group].part;
  const std::vector<std::string>& shards = groups_[message.group].suffixes;
  const BlockRange all = message.names;
  ByteWriter names;
  for (size_t block = all.first; block < all.end; ++block) names.text((*part.named->names)[block]);
  ByteWriter ranges;
  std::vector<size_t> infos;
  for (size_t run = runs.first; run < runs.end; ++run) {
    const BlockRange needed = grid_.blocks_for(part, run);
    const BlockRange blocks{std::clamp(needed.first, all.first, all.end),
                            std::clamp(needed.end, all.first, all.end)};
    ranges.u32(static_cast<uint32_t>(blocks.first - all.first));
    ranges.u32(static_cast<uint32_t>(blocks.size()));
    infos.push_back(blocks.size() * objects_per_chunk(part) * shards.size());
  }
  ByteWriter suffixes;
  for (const std::string& suffix : shards) suffixes.text(suffix);
  out->set_runs(pack_keys(run_keys.subspan(runs.first, runs.end - runs.first)));
  out->set_names(names.take());
  out->set_ranges(ranges.take());
  out->set_suffixes(suffixes.take());
  out->set_with_cold(message.with_cold);
  out->set_fingerprint(pack_keys({&part.named->ns->digest, 1}));
  out->set_salt(part.named->tenant);
  return infos;
}

ChunkAnswer::ChunkAnswer(RunRange asked, std::span<const ChunkMessage> messages)
    : asked_(asked), awaited_(messages.size()) {
  for (const ChunkMessage& message : messages) replies_.push_back({message});
}

void ChunkAnswer::take(size_t message, std::optional<uint32_t> run, std::vector<KeyInfo> infos) {
  --awaited_;
  if (!run) return;
  replies_[message].run = asked_.first + *run;
  replies_[message].infos = std::move(infos);
}

std::optional<std::vector<KeyInfo>> ChunkAnswer::infos_of(size_t run) const {
  std::vector<KeyInfo> infos;
  // Each reply of a split shard ends with its cold parts, and all of those follow the last reply's
  // chunks. This moves nothing in a group with one reply.
  std::vector<KeyInfo> second_halves;
  for (size_t i = 0; i < replies_.size(); ++i) {
    const Reply& reply = replies_[i];
    if (reply.run != run) return std::nullopt;
    const auto half =
        reply.infos.end() - (reply.message.with_cold ? std::ssize(reply.infos) / 2 : 0);
    infos.insert(infos.end(), reply.infos.begin(), half);
    second_halves.insert(second_halves.end(), half, reply.infos.end());
    if (i + 1 < replies_.size() && replies_[i + 1].message.group == reply.message.group) continue;
    infos.insert(infos.end(), second_halves.begin(), second_halves.end());
    second_halves.clear();
  }
  return infos;
}
}  // namespace terrace
