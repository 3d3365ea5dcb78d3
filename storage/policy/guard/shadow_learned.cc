#include "storage/policy/guard/shadow_learned.h"

namespace terrace {
namespace {
constexpr size_t kObjectsMax = 8192;  // only a cache with many small objects reaches it
constexpr uint32_t kShadowList = 0;
}  // namespace

Nanos ShadowLearned::now() const {
  return std::chrono::round<Nanos>(std::chrono::duration<double>(learner_->now_s()));
}

uint32_t ShadowLearned::used(std::span<const uint64_t> names) {
  uint32_t usable = 0;
  for (const uint64_t name : names) {
    const auto found = ids_.find(name);
    if (found == ids_.end()) {
      usable = 0;  // those after it, which came first, are useless
      continue;
    }
    ++usable;
    policy_.used(found->second, now());
  }
  return usable;
}

void ShadowLearned::stored(uint64_t name, uint64_t bytes, uint64_t limit) {
  if (ids_.contains(name) || !learner_->outlook(name, 0).known()) return;
  if (free_ids_.empty()) {
    free_ids_.push_back(static_cast<uint32_t>(items_.size()));
    items_.emplace_back();
  }
  const uint32_t id = ids_[name] = free_ids_.back();
  free_ids_.pop_back();
  items_[id] = {name, bytes};
  bytes_ += bytes;
  policy_.known(id, {.name = name, .bytes = bytes}, now());
  policy_.entered(Tier::dram, kShadowList, id);
  while (bytes_ > limit || ids_.size() > kObjectsMax) {
    removed(items_[first_victims(policy_, Tier::dram, kShadowList, now(), 1).front()].name);
  }
}

void ShadowLearned::removed(uint64_t name) {
  const auto found = ids_.extract(name);
  if (found.empty()) return;
  const uint32_t id = found.mapped();
  policy_.left(Tier::dram, id);
  policy_.forgotten(id);
  bytes_ -= items_[id].bytes;
  free_ids_.push_back(id);
}

void ShadowLearned::follow(const std::function<bool(uint64_t name)>& in_sample) {
  for (const Item& item : items_) {
    if (!in_sample(item.name)) removed(item.name);
  }
}
}  // namespace terrace
