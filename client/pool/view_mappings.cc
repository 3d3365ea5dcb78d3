#include "client/pool/view_mappings.h"

#include <algorithm>
#include <iterator>

#include "base/system/log.h"

namespace terrace {

void ViewMappings::update() {
  const uint64_t version = views_->memory_version();
  if (version == version_) return;
  version_ = version;
  follow(views_->memory());
}

void ViewMappings::follow(const std::vector<ViewMemory>& listed) {
  std::erase_if(mappings_, [&](const auto& entry) {
    const Mapping& known = entry.second;
    const bool gone = std::none_of(listed.begin(), listed.end(), [&known](const ViewMemory& each) {
      return each.id == known.memory.id;
    });
    if (gone && known.registered) device_->unregister_host(known.memory.memory);
    return gone;
  });
  for (const ViewMemory& each : listed) {
    if (mappings_.contains(each.memory.data())) continue;
    const DeviceResult pinned = device_->register_host(each.memory, HostAccess::read_only);
    mappings_[each.memory.data()] = {each, pinned.ok()};
    if (pinned.ok()) continue;
    log_warning("event=view_not_pinned bytes={} error=\"{}: its objects go through the ring\"",
                each.memory.size(), pinned.message);
  }
}

bool ViewMappings::readable(const ObjectView& view) const {
  if (view.on_device) return true;
  for (const ViewedSection& section : view.sections) {
    for (const std::span<const std::byte> piece : section.pieces) {
      const auto next = mappings_.upper_bound(piece.data());
      if (next == mappings_.begin()) return false;
      const Mapping& mapping = std::prev(next)->second;
      const std::span<const std::byte> memory = mapping.memory.memory;
      if (!mapping.registered || piece.data() >= memory.data() + memory.size()) return false;
    }
  }
  return true;
}
}  // namespace terrace
