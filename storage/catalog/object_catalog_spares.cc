// The second NVMe copies of objects. A row names both copies, so neither is freed before the row.
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {

const SpareCopy* ObjectCatalog::spare_of(uint32_t id) const {
  const auto found = spares_.find(id);
  return found == spares_.end() ? nullptr : &found->second;
}

void ObjectCatalog::attach_spare(uint32_t id, SpareCopy spare) {
  retire_spare(id);
  store_.nvme->hold(spare.extents, true);  // eviction on its device does not free it
  store_.metrics.spare_bytes.add(index_[id].stored_bytes());
  spares_.emplace(id, std::move(spare));
}

void ObjectCatalog::retire_spare(uint32_t id) {
  const auto spare = spares_.extract(id);
  if (spare.empty()) return;
  store_.metrics.spare_bytes.sub(index_[id].stored_bytes());
  replaced_.emplace(id, std::move(spare.mapped().extents));
}

void ObjectCatalog::switch_to_spares() {
  for (auto& [id, spare] : spares_) {
    IndexEntry& entry = index_[id];
    if (entry.pins > 0 || entry.has(IndexEntry::unlinked)) continue;
    const std::span<const Extent> extents = index_.extents(id);
    if (store_.nvme->serves(extents) || !store_.nvme->serves(spare.extents)) continue;
    SpareCopy dead{{extents.begin(), extents.end()}, entry.header_crc};
    index_.set_extents(id, spare.extents);
    entry.header_crc = spare.header_crc;
    spare = std::move(dead);
    store_.nvme->hold(spare.extents, true);
    update_hold(id);
    relist(id);
  }
}
}  // namespace terrace
