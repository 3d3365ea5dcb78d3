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
  for (const SearchPart& part : parts) {
    if (part.runs.info == nullptr) continue;
    const size_t run_tokens = size_t{part.runs.info->run_chunks} * part.block_tokens;
    if (run_tokens != grid.run_tokens || !question.add(part)) return nullptr;
  }
  for (const SearchPart& part : checkpoints) {
    if (!question.add(part)) return nullptr;
  }
  if (question.messages_.empty()) return nullptr;
  return std::make_unique<ChunkQuestion>(std::move(question));
}

/// False: no message can have the part.
bool ChunkQuestion::add(const SearchPart& part) {
  if (!part.named) return false;
  const size_t blocks =
      std::min(blocks_in_run(part, grid_) + part.checkpoint_blocks, part.named->names->size());
  const size_t shards_max = kKeysPerRequestMax / (blocks * objects_per_chunk(part));
  if (shards_max == 0) return false;
  const bool fits_last = part.further_shard && !messages_.empty() &&
                         messages_.back().part.ns == part.ns &&
                         messages_.back().part.named->names == part.named->names &&
                         messages_.back().suffixes.size() < shards_max;
  if (!fits_last) {
    messages_.push_back({part.without_keys(), {}});
    messages_.back().part.named = part.named;
  }
  messages_.back().suffixes.push_back(part.named->suffix);
  return true;
}

RunRange ChunkQuestion::runs_from(size_t stored, size_t expected) const {
  size_t fitting = kKeysPerRequestMax;
  size_t all_bytes = 0;  // for a run
  for (const Message& message : messages_) {
    const size_t name_bytes = sizeof(uint32_t) + message.part.named->longest_name;
    const size_t bytes = blocks_in_run(message.part, grid_) * name_bytes;
    all_bytes += bytes;
    fitting = std::min({fitting, kNamesBytesMax / bytes, kAllNamesBytesMax / all_bytes});
  }
  fitting = std::clamp<size_t>(fitting, 1, grid_.runs);
  const size_t first = std::max(stored, std::min(expected, grid_.runs - fitting));
  return {std::min(first, grid_.runs), std::min(first + fitting, grid_.runs)};
}

std::vector<size_t> ChunkQuestion::write(size_t message, RunRange runs,
                                         std::span<const ChunkKey> run_keys,
                                         proto::ChunksBehindRuns* out) const {
  const SearchPart& part = messages_[message].part;
  const std::vector<std::string>& shards = messages_[message].suffixes;
  const BlockRange all{grid_.blocks_for(part, runs.first).first,
                       grid_.blocks_for(part, runs.end - 1).end};
  ByteWriter names;
  for (size_t block = all.first; block < all.end; ++block) names.text((*part.named->names)[block]);
  ByteWriter ranges;
  std::vector<size_t> infos;
  for (size_t run = runs.first; run < runs.end; ++run) {
    const BlockRange blocks = grid_.blocks_for(part, run);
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
  out->set_with_cold(objects_per_chunk(part) > 1);
  out->set_fingerprint(pack_keys({&part.named->ns->digest, 1}));
  out->set_salt(part.named->tenant);
  return infos;
}

void ChunkAnswer::take(size_t message, std::optional<uint32_t> run, std::vector<KeyInfo> infos) {
  --awaited_;
  if (run) replies_[message] = {asked_.first + *run, std::move(infos)};
}

std::optional<std::vector<KeyInfo>> ChunkAnswer::infos_of(size_t run) const {
  std::vector<KeyInfo> infos;
  for (const Reply& reply : replies_) {
    if (reply.run != run) return std::nullopt;
    infos.insert(infos.end(), reply.infos.begin(), reply.infos.end());
  }
  return infos;
}
}  // namespace terrace
