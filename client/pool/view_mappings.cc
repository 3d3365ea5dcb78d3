#include "client/pool/view_mappings.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/system/thread_name.h"

namespace terrace {
namespace {
constexpr Nanos kMappingsPeriod = milliseconds(200);
}

ViewMappings::ViewMappings(const Views* views, EngineDevice* device, Fallbacks* fallbacks)
    : views_(views), device_(device), fallbacks_(fallbacks) {
  if (device->reads_views() && device->needs_pinned_views())
    thread_ = std::thread([this] { run(); });
}

ViewMappings::~ViewMappings() {
  {
    const MutexLock lock(&mutex_);
    ends_ = true;
    changed_.notify_one();
  }
  if (thread_.joinable()) thread_.join();
}

void ViewMappings::update() {
  const uint64_t version = views_->memory_version();
  const MutexLock lock(&mutex_);
  if (version != version_) changed_.notify_one();
}

/// Pins one slab at a time, so that a node's end never waits behind many.
void ViewMappings::run() {
  name_this_thread("terrace-pin");
  const SystemClock clock;
  Nanos pause_end{0};
  for (uint64_t followed = 0;;) {
    const uint64_t version = views_->memory_version();
    if (std::exchange(followed, version) != version) follow(views_->memory());
    if (const Nanos began = clock.now(); has_work() && began >= pause_end) {
      step();
      // Pinning and unpinning hold locks of the driver that all engines of the host need. They get
      // half the time.
      pause_end = 2 * clock.now() - began;
    }
    const MutexLock lock(&mutex_);
    if (ends_) break;
    version_ = version;
    if (version != views_->memory_version()) continue;
    changed_.wait_for(
        mutex_, has_work() ? std::min(kMappingsPeriod, pause_end - clock.now()) : kMappingsPeriod);
  }
  follow({});
  while (has_work()) step();  // without pauses, because the engine waits for the close
}

bool ViewMappings::has_work() const {
  return !gone_.empty() || known_.upper_bound(last_tried_) != known_.end();
}

/// Unpinning goes first, because a restarted node needs that memory.
void ViewMappings::step() {
  if (!gone_.empty()) {
    device_->unregister_host(gone_.back().memory);
    return gone_.pop_back();
  }
  const auto next = known_.upper_bound(last_tried_);
  last_tried_ = next->first;
  add(next->second);
}

void ViewMappings::follow(const std::vector<ViewMemory>& listed) {
  std::erase_if(known_, [&](const auto& each) {
    if (std::ranges::binary_search(listed, each.first, {}, &ViewMemory::id)) return false;
    const MutexLock lock(&mutex_);
    if (registered_.erase(each.second.memory.data()) > 0) gone_.push_back(each.second);
    return true;
  });
  for (const ViewMemory& each : listed) known_.emplace(each.id, each);
}

void ViewMappings::add(const ViewMemory& mapping) {
  const DeviceResult pinned = device_->register_host(mapping.memory, HostAccess::read_only);
  if (!pinned.ok()) {
    return fallbacks_->add("a slab of a node is not pinned (" + pinned.message +
                           "), so a CPU copies its blocks; give the node less DRAM, or the engine "
                           "a higher limit of locked memory");
  }
  const MutexLock lock(&mutex_);
  registered_[mapping.memory.data()] = mapping.memory.size();
}

bool ViewMappings::readable(const ObjectView& view) const {
  if (view.on_device || !device_->needs_pinned_views()) return true;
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
