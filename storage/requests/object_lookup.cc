#include "storage/requests/object_lookup.h"

#include <algorithm>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/purge_guard.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/retention_table.h"
#include "storage/shared/shared_tier.h"

namespace terrace {

ObjectInfo info_of(const StoreParts& store, uint32_t id) {
  const IndexEntry& entry = store.index[id];
  ObjectInfo info;
  info.tiers = entry.tiers();
  if (entry.has(IndexEntry::on_nvme) && !store.nvme->serves({&entry.first_extent, 1})) {
    info.tiers ^= mask_of(Tier::nvme);
  }
  if (store.shared->has(entry.ns, entry.key)) info.tiers |= mask_of(Tier::shared);
  info.sections = entry.sections;
  info.logical_bytes = entry.logical_bytes;
  info.generation = entry.generation;
  info.durability = entry.has(IndexEntry::durable) ? Durability::nvme : Durability::memory;
  return info;
}

std::optional<ObjectInfo> find_object(StoreParts& store, NamespaceId ns, const ChunkKey& key) {
  return find_object(store, ns, key, store.index.find(ns, key));
}

std::optional<ObjectInfo> find_object(StoreParts& store, NamespaceId ns, const ChunkKey& key,
                                      uint32_t id) {
  if (id != kNoEntry) {
    const ObjectInfo info = info_of(store, id);
    if (info.tiers != 0 || !store.index[id].has(IndexEntry::on_nvme)) return info;
    store.metrics.device_misses.add();  // its only copy is on a device that does not answer
    return std::nullopt;
  }
  if (!store.shared->works(ns)) return std::nullopt;
  const std::optional<SharedGeneration> there = store.shared->find(ns, key);
  if (!there) return std::nullopt;
  ObjectInfo info;
  info.tiers = mask_of(Tier::shared);
  info.logical_bytes = there->logical_bytes();
  info.generation = there->number;
  info.durability = Durability::shared;
  return info;
}

std::optional<ObjectTraits> describe_object(const StoreParts& store, NamespaceId ns,
                                            const ChunkKey& key) {
  const uint32_t id = store.index.find(ns, key);
  if (id == kNoEntry) return std::nullopt;
  ObjectTraits out;
  out.worth = unpack_worth(store.index[id].worth).value_or(WorthHint());
  if (const RetentionRecord* const kept = store.retention->find(id)) {
    out.retention = {kept->priority, {}, kept->pinned, kept->type, kept->turn, kept->session,
                     kept->salt_tag};
    if (kept->expires_s != 0) {
      const std::chrono::seconds left(int64_t{kept->expires_s} - unix_seconds());
      if (left.count() <= 0) return std::nullopt;  // a TTL of 0 would mean no limit
      out.retention.ttl = std::min(left, kRetentionTtlMax);
    }
  }
  const Nanos now = store.loop->now();
  if (const auto parent = store.policy->facts(id, now).parent)
    out.parent = store.index[*parent].key;
  const ObjectInfo info = info_of(store, id);
  out.durability = (info.tiers & mask_of(Tier::shared)) != 0 ? Durability::shared : info.durability;
  out.position = store.catalog->position_of(id);
  out.value = store.policy->value(id, now);
  out.purge_stamp = store.purges->stamp(ns);
  return out;
}

uint32_t expected_load_us(const StoreParts& store, TierMask tiers) {
  if ((tiers & (mask_of(Tier::dram) | mask_of(Tier::hbm))) != 0) return 1;
  if ((tiers & mask_of(Tier::nvme)) != 0 && store.nvme->present()) return store.nvme->read_us();
  if ((tiers & mask_of(Tier::shared)) != 0 && store.shared->present()) {
    return store.shared->load_us();
  }
  return ~uint32_t{0};
}
}  // namespace terrace
