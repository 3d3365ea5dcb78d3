#include "storage/recovery/dram_recovery.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/system/log.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/dram/arena.h"
#include "storage/dram/arena_recovery.h"
#include "storage/index/metadata_store.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/write_back.h"

namespace terrace {

DramRecovery::DramRecovery(StoreParts& store, const RetainedSlabs& retained) : store_(store) {
  for (const auto& [ns, domain] : retained.namespaces) domains_[static_cast<uint32_t>(ns)] = domain;
}

void DramRecovery::refuse(RecoveryRefusal why, uint64_t objects) {
  store_.metrics.warm_objects_refused[static_cast<size_t>(why)].add(objects);
}

Status DramRecovery::run() {
  const Nanos begin = store_.loop->now();
  TERRACE_ASSIGN_OR_RETURN(after_, store_.metadata->kept_after());
  const SlabDirectories directories = ArenaRecovery(*store_.arena).directories();
  slab_blocks_ = directories.slab_blocks;
  mixed_.assign(directories.slabs.size(), false);
  const uint64_t bad =
      walk_directories(directories, [this](WalkedObject object) { look(std::move(object)); });
  refuse(RecoveryRefusal::extents, bad);
  vote();
  // Oldest first, so that eviction considers them in this order.
  std::sort(found_.begin(), found_.end(),
            [](const Found& a, const Found& b) { return a.facts.generation < b.facts.generation; });
  for (const Found& found : found_) take(found);
  TERRACE_RETURN_IF_ERROR(settle());
  const auto us = std::chrono::duration_cast<microseconds>(store_.loop->now() - begin).count();
  StoreMetrics& metrics = store_.metrics;
  metrics.warm_us.set(static_cast<uint64_t>(us));
  uint64_t slabs_refused = 0;
  uint64_t objects_refused = 0;
  for (size_t why = 0; why < kRecoveryRefusals; ++why) {
    slabs_refused += metrics.warm_slabs_refused[why].get();
    objects_refused += metrics.warm_objects_refused[why].get();
  }
  log_info(
      "event=dram_taken_back slabs={} objects={} bytes={} slabs_refused={} objects_refused={} "
      "us={}",
      metrics.warm_slabs.get(), metrics.warm_objects.get(), metrics.warm_bytes.get(), slabs_refused,
      objects_refused, us);
  return ok_status();
}

/// Reads the header at the start of the object's extents. kDataLoss: it differs from the directory.
StatusOr<ObjectHeader> DramRecovery::header_of(const WalkedObject& object) const {
  Arena& arena = *store_.arena;
  const std::span<const std::byte> first{arena.at(object.extents[0].block), kSectorBytes};
  TERRACE_ASSIGN_OR_RETURN(const uint64_t bytes, header_size_of(first));
  std::vector<std::byte> whole;
  for (const Extent& extent : object.extents) {
    if (whole.size() >= bytes) break;
    const std::byte* const start = arena.at(extent.block);
    whole.insert(whole.end(), start, start + std::min(extent.bytes(), bytes - whole.size()));
  }
  TERRACE_ASSIGN_OR_RETURN(ObjectHeader header, decode_object_header(whole));
  const bool empty = std::any_of(header.sections.begin(), header.sections.end(),
                                 [](const SectionSpec& section) { return section.bytes == 0; });
  if (header.sections.empty() || empty || header.generation != object.generation ||
      header.generation > store_.catalog->last_generation()) {
    return error(StatusCode::kDataLoss, "not what the directory says");
  }
  return header;
}

void DramRecovery::look(WalkedObject object) {
  const StatusOr<ObjectHeader> header = header_of(object);
  if (!header.ok()) return refuse(RecoveryRefusal::header);
  Found found;
  found.facts.key = header->key;
  found.facts.ns = header->ns;
  found.facts.generation = header->generation;
  found.facts.header_bytes =
      *header_size_of({store_.arena->at(object.extents[0].block), kSectorBytes});
  const ObjectLayout layout(found.facts.header_bytes, *header);
  found.facts.logical_bytes = layout.logical_bytes();
  found.facts.stored_bytes = layout.stored_bytes();
  found.facts.sections = static_cast<uint32_t>(header->sections.size());
  ObjectHints hints = hints_of(*header);
  found.facts.kept = std::move(hints.kept);
  found.facts.worth = hints.worth;
  found.facts.found_again = true;
  const auto domain = domains_.find(static_cast<uint32_t>(header->ns));
  found.domain = domain == domains_.end() ? kNoDomain : domain->second;
  found.extents = std::move(object.extents);
  found_.push_back(std::move(found));
}

/// Assigns each slab to the tenant of its objects. A slab with objects of two tenants, or of an
/// unknown tenant, gets no owner, because a client that maps the slab could read the data of
/// another tenant.
void DramRecovery::vote() {
  ArenaRecovery arena(*store_.arena);
  std::vector<DomainId> owners(mixed_.size(), kNoDomain);
  for (const Found& found : found_) {
    for (const Extent& extent : found.extents) {
      const uint64_t slab = extent.block / slab_blocks_;
      if (owners[slab] == kNoDomain) owners[slab] = found.domain;
      if (found.domain == kNoDomain || owners[slab] != found.domain) mixed_[slab] = true;
    }
  }
  for (uint32_t slab = 0; slab < owners.size(); ++slab) {
    if (owners[slab] == kNoDomain || mixed_[slab]) continue;
    arena.assign(slab, owners[slab]);
    // The domain counts as active, so that other domains do not take its slabs before its clients
    // have reconnected.
    store_.balancer->used(owners[slab]);
  }
}

std::optional<RecoveryRefusal> DramRecovery::refusal(const Found& found, uint32_t* entry) const {
  const ObjectFacts& facts = found.facts;
  const bool mixed = std::any_of(found.extents.begin(), found.extents.end(),
                                 [&](const Extent& e) { return mixed_[e.block / slab_blocks_]; });
  if (mixed) return RecoveryRefusal::tenant;
  if (facts.generation <= after_) return RecoveryRefusal::stale;
  *entry = store_.index.find(facts.ns, facts.key);
  if (*entry == kNoEntry) {
    if (store_.index.count() >= store_.reclaimer->objects_max()) return RecoveryRefusal::limit;
    return std::nullopt;
  }
  const IndexEntry& known = store_.index[*entry];
  if (known.resident != kNoEntry) return RecoveryRefusal::twice;
  if (known.generation > facts.generation) return RecoveryRefusal::stale;
  const bool same = known.logical_bytes == facts.logical_bytes &&
                    known.stored_bytes() == facts.stored_bytes &&
                    known.sections == facts.sections &&
                    uint64_t{known.header_blocks} * kSectorBytes == facts.header_bytes;
  if (known.generation == facts.generation && !same) return RecoveryRefusal::stale;
  return std::nullopt;
}

void DramRecovery::take(const Found& found) {
  const ObjectFacts& facts = found.facts;
  uint32_t id = kNoEntry;
  if (const auto why = refusal(found, &id)) return refuse(*why);
  auto space =
      ArenaRecovery(*store_.arena).recover(found.domain, facts.stored_bytes, found.extents);
  if (space == nullptr) return refuse(RecoveryRefusal::extents);
  if (id != kNoEntry && store_.index[id].generation < facts.generation) {
    // The object of the row was erased and then stored again, but the node stopped before the row
    // was deleted.
    store_.catalog->unlink(id, false, nullptr);
    id = kNoEntry;
  }
  if (id == kNoEntry) id = store_.catalog->publish(facts);
  store_.catalog->attach_dram(id, std::move(space));
  store_.metrics.warm_objects.add();
  store_.metrics.warm_bytes.add(facts.logical_bytes);
  const bool memory_only = !store_.index[id].has(IndexEntry::on_nvme);
  if (memory_only && store_.config.write_through) store_.write_back->write_through(id);
}

/// Replaces the memory of slabs from which no object was recovered, unless they never had an owner.
Status DramRecovery::settle() {
  ArenaRecovery arena(*store_.arena);
  for (const uint32_t slab : arena.slabs()) {
    const bool unused = !mixed_[slab] && !arena.was_claimed(slab);
    if (unused || !store_.arena->empty(slab)) continue;
    TERRACE_RETURN_IF_ERROR(
        arena.discard(slab, mixed_[slab] ? RecoveryRefusal::tenant : RecoveryRefusal::empty));
  }
  arena.finish();
  store_.metrics.warm_slabs.set(arena.slabs().size());
  for (size_t why = 0; why < kRecoveryRefusals; ++why) {
    store_.metrics.warm_slabs_refused[why].set(arena.refused(static_cast<RecoveryRefusal>(why)));
  }
  return ok_status();
}
}  // namespace terrace
