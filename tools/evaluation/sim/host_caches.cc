#include "tools/evaluation/sim/host_caches.h"

#include <algorithm>

namespace terrace {

void HostCaches::LruSet::use(uint64_t block) {
  const auto [place, is_new] = places_.try_emplace(block);
  if (is_new) {
    place->second = order_.insert(order_.end(), block);
  } else {
    order_.splice(order_.end(), order_, place->second);
  }
}

bool HostCaches::LruSet::erase(uint64_t block) {
  const auto place = places_.extract(block);
  if (!place.empty()) order_.erase(place.mapped());
  return !place.empty();
}

uint64_t HostCaches::LruSet::pop_oldest() {
  const uint64_t block = order_.front();
  erase(block);
  return block;
}

bool HostCaches::fits(Blocks prompt, uint64_t answer_blocks) const {
  const auto is_held = [this](uint64_t block) { return held_.contains(block); };
  const auto others =
      static_cast<uint64_t>(prompt.end() - std::ranges::partition_point(prompt, is_held));
  return used_gpu_blocks() + others + answer_blocks <= sizes_.gpu;
}

HostCaches::Hit HostCaches::admit(Blocks prompt, uint64_t answer_blocks) {
  Hit hit;
  bool has_missed = false;
  for (const uint64_t block : prompt) {
    const bool was_cached = cached_.erase(block);
    const bool is_on_gpu = was_cached || held_.contains(block);
    Held& held = held_[block];
    ++held.requests;
    held.is_claimed |= was_cached && takes_claims();
    if (has_missed) continue;
    if (is_on_gpu) {
      ++hit.gpu;
    } else if (dram_.has(block) || claimed_.has(block)) {
      ++hit.dram;
    } else if (nvme_.has(block)) {
      ++hit.nvme;
    } else {
      has_missed = true;
    }
  }
  answer_blocks_ += answer_blocks;
  make_room_on_gpu();
  return hit;
}

void HostCaches::release(Blocks prompt, uint64_t answer_blocks) {
  for (size_t end = prompt.size(); end > 0; --end) {
    const uint64_t block = prompt[end - 1];
    if (--held_.at(block).requests > 0) continue;
    held_.erase(block);
    cached_.use(block);
  }
  answer_blocks_ -= answer_blocks;
  make_room_on_gpu();
}

void HostCaches::save(Blocks prompt) {
  for (size_t end = prompt.size(); end > 0; --end) {
    const uint64_t block = prompt[end - 1];
    if (!held_.at(block).is_claimed) store(block);
  }
  if (!takes_claims()) return;
  for (const uint64_t block : prompt) {
    held_.at(block).is_claimed = true;
    if (dram_.erase(block)) claimed_.use(block);
  }
}

void HostCaches::store(uint64_t block) {
  claimed_.erase(block);
  dram_.use(block);
  if (dram_.size() + claimed_.size() > sizes_.dram) {
    (claimed_.size() > 0 ? claimed_ : dram_).pop_oldest();
  }
  if (sizes_.nvme == 0) return;
  if (!nvme_.has(block)) ++nvme_writes_;
  nvme_.use(block);
  if (nvme_.size() > sizes_.nvme) nvme_.pop_oldest();
}

void HostCaches::make_room_on_gpu() {
  while (used_gpu_blocks() + cached_.size() > sizes_.gpu) {
    const uint64_t block = cached_.pop_oldest();
    if (takes_claims()) store(block);
  }
}
}  // namespace terrace
