// Describes the write of an object's verified DRAM copy to NVMe.
#pragma once
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/catalog/store_parts.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/segment_devices.h"

namespace terrace {

/// As choose_segment_device(), for an object in the index.
inline std::optional<uint16_t> device_for(const StoreParts& store, uint32_t id) {
  return choose_segment_device(store.policy->deciding_unit(id), store.index[id].stored_bytes(),
                               &store.policy->units(), store.nvme);
}

/// The caller sets `done`. kDataLoss: the object's header is damaged.
inline StatusOr<NvmeWriteSpec> write_spec_of(const StoreParts& store, uint32_t id, bool durable,
                                             IoPriority priority) {
  const IndexEntry& entry = store.index[id];
  const std::shared_ptr<ArenaSpace>& space = store.dram_copy(id);
  NvmeWriteSpec spec;
  TERRACE_ASSIGN_OR_RETURN(spec.header, read_arena_header(*space, entry));
  spec.header_bytes = uint64_t{entry.header_blocks} * kSectorBytes;
  spec.logical_bytes = entry.logical_bytes;
  spec.source = space;
  spec.durable = durable;
  if (const RetentionRecord* const kept = store.retention->find(id); kept != nullptr)
    spec.kept = *kept;
  spec.position = store.catalog->position_of(id);
  spec.device = device_for(store, id);
  spec.priority = priority;
  spec.wanted = [&store, id] { return !store.index[id].has(IndexEntry::unlinked); };
  return spec;
}
}  // namespace terrace
