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

bool ObjectCatalog::has_readable_spare(uint32_t id) const {
  const SpareCopy* const spare = spare_of(id);
  return spare != nullptr && store_.nvme->serves(spare->extents);
}

void ObjectCatalog::swap_with_spare(uint32_t id) {
  SpareCopy& spare = spares_.at(id);
  const std::span<const Extent> extents = index_.extents(id);
  SpareCopy first{{extents.begin(), extents.end()}, index_[id].header_crc};
  index_.set_extents(id, spare.extents);
  index_[id].header_crc = spare.header_crc;
  spare = std::move(first);
  store_.nvme->hold(spare.extents, true);
  update_hold(id);
  relist(id);
}

/// The first copy is damaged. Its space is withheld, so the row may go on naming it.
void ObjectCatalog::fall_back_to_spare(uint32_t id) {
  swap_with_spare(id);
  retire_spare(id);
  withhold_replaced_copy(id);
}

void ObjectCatalog::switch_to_spares() {
  for (const auto& [id, spare] : spares_) {
    if (index_[id].pins > 0 || index_[id].has(IndexEntry::unlinked)) continue;
    if (!store_.nvme->serves(index_.extents(id)) && has_readable_spare(id)) swap_with_spare(id);
  }
}
}  // namespace terrace
