#include "tools/evaluation/bench/small_objects.h"

#include <algorithm>
#include <utility>

#include "base/system/prng.h"
#include "tools/cli/objects/content.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr const char* kSmallObjectsNamespace = "bench-small";

Fingerprint small_objects_fingerprint() {
  Fingerprint fingerprint;
  fingerprint.model_id = kSmallObjectsNamespace;
  return fingerprint;
}
}  // namespace

Status SmallObjects::open(const NodeAccess& node, uint32_t depth) {
  if (std::exchange(depth_, depth) == 0) {
    TERRACE_ASSIGN_OR_RETURN(memory_, AlignedBuffer::allocate(kBytes * kBatch * depth));
  }
  return session_.open(node, kSmallObjectsNamespace, small_objects_fingerprint(), memory_.span());
}

StatusOr<NamespaceId> SmallObjects::open_namespace(Client* client) {
  return client->open_namespace(kSmallObjectsNamespace, small_objects_fingerprint());
}

StatusOr<OpId> SmallObjects::put_batch(uint64_t first, uint64_t count, uint32_t slot,
                                       Durability durability) {
  static const SectionSpec whole{SectionKind::raw, Codec::identity, 0, kBytes};
  const std::span<std::byte> memory = memory_.span().subspan(kBytes * kBatch * slot);
  std::vector<std::string> names(count);
  std::vector<Fragment> fragments(count);
  std::vector<PutItem> items(count);
  for (uint64_t i = 0; i < count; ++i) {
    const uint64_t object = first + i;
    fill_content(seed_of(object), 0, memory.subspan(i * kBytes, kBytes));
    names[i] = "bench/" + std::to_string(run_) + "/" + std::to_string(object);
    TERRACE_ASSIGN_OR_RETURN(const ChunkKey key,
                             session_.client().raw_key(session_.ns(), names[i]));
    keys_.push_back(key);
    fragments[i] = {0, session_.region(), (slot * kBatch + i) * kBytes, kBytes};
    items[i] = {key, std::span(&whole, 1), std::span(&fragments[i], 1), names[i]};
  }
  PutOptions options;
  options.durability = durability;
  options.user_tag = slot;
  return session_.client().put(session_.ns(), items, options);
}

StatusOr<LoopResult> SmallObjects::store(uint64_t count, Durability durability, bool visible) {
  Progress progress("store", count, visible);
  keys_.clear();
  keys_.reserve(count);
  std::vector<uint32_t> free_slots;
  for (uint32_t i = 0; i < depth_; ++i) free_slots.push_back(i);
  uint64_t stored = 0;
  LoopOptions loop;
  loop.depth = depth_;
  loop.operations_max = (count + kBatch - 1) / kBatch;
  loop.on_completion = [&](const Completion& completion) {
    free_slots.push_back(static_cast<uint32_t>(completion.user_tag));
    stored += completion.key_codes.size();
    progress.show(stored);
  };
  return session_.run(loop, [&](uint64_t n) {
    const uint32_t slot = free_slots.back();
    free_slots.pop_back();
    const uint64_t first = n * kBatch;
    return put_batch(first, std::min<uint64_t>(kBatch, count - first), slot, durability);
  });
}

Status SmallObjects::compare(uint64_t samples, std::array<uint64_t, kTierCount>* tier_bytes) {
  Prng prng(keys_.size());
  for (uint64_t i = 0; i < samples; ++i) {
    const uint64_t object = prng.below(keys_.size());
    TERRACE_ASSIGN_OR_RETURN(const Completion done,
                             session_.wait(session_.fetch(keys_[object], 0, kBytes)));
    for (size_t t = 0; t < kTierCount; ++t) (*tier_bytes)[t] += done.tier_bytes[t];
    if (count_differences(seed_of(object), 0, memory_.span().first(kBytes)) == 0) continue;
    return error(StatusCode::kDataLoss,
                 "object " + std::to_string(object) + " is not what was stored");
  }
  return ok_status();
}
}  // namespace terrace
