#include "client/pool/view_mappings.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/system/log.h"

namespace terrace {

ViewMappings::~ViewMappings() {
  ends_ = true;
  thread_.post([this] { follow({}); });
}

void ViewMappings::update() {
  const uint64_t version = views_->memory_version();
  if (std::exchange(version_, version) == version || posted_.exchange(true)) return;
  thread_.post([this] {
    posted_ = false;
    follow(views_->memory());
  });
}

void ViewMappings::follow(std::vector<ViewMemory> listed) {
  for (const ViewMemory& each : known_) {
    if (!std::ranges::binary_search(listed, each.id, {}, &ViewMemory::id)) remove(each);
  }
  for (const ViewMemory& each : listed) {
    if (!ends_ && !std::ranges::binary_search(known_, each.id, {}, &ViewMemory::id)) add(each);
  }
  known_ = std::move(listed);
}

void ViewMappings::add(const ViewMemory& mapping) {
  const DeviceResult pinned = device_->register_host(mapping.memory, HostAccess::read_only);
  if (!pinned.ok()) {
    return log_warning(
        "event=view_not_pinned bytes={} error=\"{}: its objects go through the ring\"",
        mapping.memory.size(), pinned.message);
  }
  const MutexLock lock(&mutex_);
  registered_[mapping.memory.data()] = mapping.memory.size();
}

void ViewMappings::remove(const ViewMemory& mapping) {
  {
    const MutexLock lock(&mutex_);
    if (registered_.erase(mapping.memory.data()) == 0) return;
  }
  device_->unregister_host(mapping.memory);
}

bool ViewMappings::readable(const ObjectView& view) const {
  if (view.on_device) return true;
  const MutexLock lock(&mutex_);
  const std::byte *begin = nullptr, *end = nullptr;  // of the last piece's mapping
  for (const ViewedSection& section : view.sections) {
    for (const std::span<const std::byte> piece : section.pieces) {
      if (piece.data() >= begin && piece.data() < end) continue;
      const auto next = registered_.upper_bound(piece.data());
      if (next == registered_.begin()) return false;
      begin = std::prev(next)->first;
      end = begin + std::prev(next)->second;
      if (piece.data() >= end) return false;
    }
  }
  return true;
}
}  // namespace terrace
