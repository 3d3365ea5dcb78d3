#include "storage/policy/guard/shadow_learned.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
constexpr uint32_t kObjectsMax = 8192;   // only a cache with many small objects reaches it
constexpr size_t kObjectsPerVictim = 8;  // that a scan rates for each victim that it finds
}  // namespace

/// A new object enters before the victims leave.
ShadowLearned::ShadowLearned(ReuseLearner* learner)
    : learner_(learner), policy_(learner), ids_(kObjectsMax + 1) {}

Nanos ShadowLearned::now() const {
  return std::chrono::round<Nanos>(std::chrono::duration<double>(learner_->now_s()));
}

uint32_t ShadowLearned::used(std::span<const uint64_t> names) {
  const Nanos time = now();
  uint32_t usable = 0;
  for (const uint64_t name : names) {
    const uint32_t id = ids_.find(name);
    if (id == NameTable::kNoItem) {
      usable = 0;  // those after it, which came first, are useless
      continue;
    }
    ++usable;
    policy_.used(id, time);
    items_[id].victim = false;
  }
  return usable;
}

void ShadowLearned::stored(uint64_t name, uint64_t bytes, uint64_t limit) {
  if (ids_.find(name) != NameTable::kNoItem || !learner_->outlook(name, 0).known()) return;
  if (free_ids_.empty()) {
    free_ids_.push_back(static_cast<uint32_t>(items_.size()));
    items_.emplace_back();
  }
  const uint32_t id = free_ids_.back();
  ids_.add(name, id);
  free_ids_.pop_back();
  items_[id] = {name, bytes, true};
  bytes_ += bytes;
  const Nanos time = now();
  policy_.known(id, {.name = name, .bytes = bytes}, time);
  while (bytes_ > limit || ids_.size() > kObjectsMax) {
    const uint32_t victim = next_victim(time);
    const bool new_one_leaves =
        items_[id].held && policy_.value(id, time) < policy_.value(victim, time);
    removed(items_[new_one_leaves ? id : victim].name);
  }
}

/// A scan for many victims costs less than keeping all objects in order at each use.
uint32_t ShadowLearned::next_victim(Nanos time) {
  while (!victims_.empty() && !items_[victims_.back().second].victim) victims_.pop_back();
  if (victims_.empty()) {
    for (uint32_t id = 0; id < items_.size(); ++id) {
      if (items_[id].held) victims_.emplace_back(policy_.value(id, time), id);
    }
    const auto last = victims_.begin() + std::ssize(victims_) / ptrdiff_t{kObjectsPerVictim};
    std::ranges::nth_element(victims_, last);
    victims_.erase(last + 1, victims_.end());
    std::ranges::sort(victims_, std::greater());
    for (const auto& [value, id] : victims_) items_[id].victim = true;
  }
  return victims_.back().second;
}

void ShadowLearned::set_bytes(uint64_t name, uint64_t bytes) {
  const uint32_t id = ids_.find(name);
  if (id != NameTable::kNoItem) bytes_ += bytes - std::exchange(items_[id].bytes, bytes);
}

void ShadowLearned::removed(uint64_t name) {
  const uint32_t id = ids_.find(name);
  if (id == NameTable::kNoItem) return;
  ids_.remove(name);
  policy_.forgotten(id);
  bytes_ -= items_[id].bytes;
  items_[id] = {};
  free_ids_.push_back(id);
}

void ShadowLearned::follow(const std::function<bool(uint64_t name)>& in_sample) {
  for (const Item& item : items_) {
    if (item.held && !in_sample(item.name)) removed(item.name);
  }
}
}  // namespace terrace
