#include "tools/evaluation/bench/host/engine_rank.h"

#include <cstring>

#include "base/limits.h"
#include "tools/cli/objects/content.h"
#include "tools/evaluation/bench/session.h"

namespace terrace {
namespace {
constexpr size_t kStepBlocks = 128;
constexpr uint64_t kCacheSeed = 1;
}  // namespace

Status EngineRank::open(ClientConfig config, const RankShape& shape, bool reads_views) {
  shape_ = shape;
  TERRACE_ASSIGN_OR_RETURN(cache_, AlignedBuffer::allocate(shape.prompt_bytes()));
  fill_content(kCacheSeed, 0, cache_.span());
  const uint64_t plane = shape.plane_bytes();
  for (uint16_t layer = 0; layer < shape.layers; ++layer) {
    pool_.push_back(
        {cache_.data() + plane * shape.blocks * layer, plane, plane, shape.blocks, layer});
  }
  block_ids_ = scattered_blocks(shape.blocks);

  config.device = device_ = std::make_shared<FreeCopyDevice>(reads_views);
  config.save_ring_bytes = 256 * kMiB;
  config.default_deadline = seconds(60);
  config.node_patience = seconds(10);
  TERRACE_ASSIGN_OR_RETURN(client_, Client::open(config));
  Fingerprint fingerprint;
  fingerprint.model_id = "bench";
  fingerprint.geometry.tokens_per_chunk = 16;
  fingerprint.geometry.layers.assign(
      shape.layers, {.kv_heads = 1, .head_dim = shape.head_dim, .planes = Planes::joined});
  fingerprint.geometry.ropes.resize(1);
  TERRACE_ASSIGN_OR_RETURN(ns_, client_->open_namespace("bench-host", fingerprint));
  return shape.run_blocks == 1 ? ok_status() : client_->open_runs(ns_, shape.run_blocks).status();
}

EngineRank::Prompt EngineRank::new_prompt() const {
  constexpr size_t kNameBytes = 34;  // vLLM's block hash, and the rank
  Prompt prompt(shape_.blocks, std::string(kNameBytes, '\0'));
  uint64_t seed = random_run();
  for (std::string& name : prompt) fill_content(++seed, 0, std::as_writable_bytes(std::span(name)));
  return prompt;
}

StatusOr<std::vector<ChunkKey>> EngineRank::keys_of(const Prompt& prompt) const {
  std::vector<ChunkKey> keys(prompt.size());
  for (size_t i = 0; i < keys.size(); ++i) {
    TERRACE_ASSIGN_OR_RETURN(keys[i], client_->raw_key(ns_, prompt[i]));
  }
  return keys;
}

std::vector<ChunkRun> EngineRank::runs_of(std::span<const ChunkKey> keys) const {
  std::vector<ChunkRun> runs;
  const size_t each = shape_.run_blocks;
  for (size_t first = 0; each > 1 && first < keys.size(); first += each)
    runs.push_back({keys[first + each - 1], static_cast<int64_t>(first)});
  return runs;
}

StatusOr<Completion> EngineRank::wait(const StatusOr<OpId>& op) {
  TERRACE_RETURN_IF_ERROR(op.status());
  TERRACE_ASSIGN_OR_RETURN(Completion done, client_->wait(*op, std::chrono::hours(1)));
  TERRACE_RETURN_IF_ERROR(done.status);
  return done;
}

Status EngineRank::save(const Prompt& prompt, Durability durability, bool real_bytes) {
  device_->set_copying(real_bytes);
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> keys, keys_of(prompt));
  const std::vector<std::string_view> names(prompt.begin(), prompt.end());
  OpId previous{};
  for (size_t first = 0; first < keys.size(); first += kStepBlocks) {
    const size_t count = std::min(kStepBlocks, keys.size() - first);
    BlockBatch batch{ns_, pool_, std::span(keys).subspan(first, count),
                     std::span(block_ids_).subspan(first, count),
                     std::span(names).subspan(first, count)};
    const std::vector<ChunkRun> runs = runs_of(batch.keys);
    batch.runs = runs;
    if (first > 0) batch.parent = keys[first - 1];
    TERRACE_ASSIGN_OR_RETURN(const OpId op,
                             client_->save_blocks({&batch, 1}, {.durability = durability}));
    if (first > 0) TERRACE_RETURN_IF_ERROR(wait(previous).status());
    previous = op;
  }
  TERRACE_RETURN_IF_ERROR(wait(previous).status());
  device_->set_copying(false);
  return ok_status();
}

StatusOr<std::array<uint64_t, kTierCount>> EngineRank::load(const Prompt& prompt) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<ChunkKey> keys, keys_of(prompt));
  const std::vector<ChunkRun> runs = runs_of(keys);
  BlockBatch batch{ns_, pool_, keys, block_ids_};
  batch.runs = runs;
  TERRACE_ASSIGN_OR_RETURN(const Completion done, wait(client_->load_blocks({&batch, 1}, {})));
  return done.tier_bytes;
}

Status EngineRank::compare(const Prompt& prompt) {
  std::memset(cache_.data(), 0, cache_.size());
  device_->set_copying(true);
  TERRACE_RETURN_IF_ERROR(load(prompt).status());
  device_->set_copying(false);
  if (count_differences(kCacheSeed, 0, cache_.span()) == 0) return ok_status();
  return error(StatusCode::kDataLoss, "the loaded blocks differ from the saved ones");
}

Status EngineRank::look_up(std::span<const Prompt> ranks) {
  std::vector<std::vector<ChunkKey>> keys(ranks.size());
  std::vector<PromptPart> parts;
  for (size_t rank = 0; rank < ranks.size(); ++rank) {
    TERRACE_ASSIGN_OR_RETURN(keys[rank], keys_of(ranks[rank]));
    parts.push_back({ns_, keys[rank]});
  }
  PromptOptions options;
  options.lease = seconds(10);
  TERRACE_ASSIGN_OR_RETURN(const Completion done, wait(client_->lookup_prompt(parts, options)));
  client_->release(done.lease);
  const auto found = std::ranges::count(done.keys, StatusCode::kOk, &KeyInfo::code);
  if (static_cast<size_t>(found) == ranks.size() * shape_.blocks) return ok_status();
  return error(StatusCode::kNotFound, "a lookup has missed blocks of a stored prompt");
}
}  // namespace terrace
