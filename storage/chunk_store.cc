#include "storage/chunk_store.h"

#include <algorithm>
#include <utility>

#include "base/cold_key.h"
#include "base/system/prefetch.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/purge_guard.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/index/row_queue.h"
#include "storage/maintenance/store_admin.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/nvme/staging.h"
#include "storage/placement/checkpoints.h"
#include "storage/placement/eviction_guard.h"
#include "storage/placement/evictor.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/namespace_quota.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/slab_registry.h"
#include "storage/policy/learned/reuse_learner.h"
#include "storage/policy/prompt_units.h"
#include "storage/publishing/shared_write_back.h"
#include "storage/requests/object_lookup.h"
#include "storage/requests/object_reads.h"
#include "storage/requests/object_removal.h"
#include "storage/requests/prefetcher.h"
#include "storage/requests/puts.h"
#include "storage/shared/shared_tier.h"
#include "storage/shared/single_flight.h"
#include "storage/store.h"

namespace terrace {
namespace {

constexpr uint32_t kListStepEntries = 8192;
}  // namespace

Pin::Pin(Pin&& other) noexcept
    : catalog_(std::exchange(other.catalog_, nullptr)), entry_(other.entry_) {}
Pin& Pin::operator=(Pin&& other) noexcept {
  std::swap(catalog_, other.catalog_);
  std::swap(entry_, other.entry_);
  return *this;
}
Pin::~Pin() {
  if (catalog_ != nullptr) catalog_->unpin(entry_);
}
void Pin::will_end() const {
  if (catalog_ != nullptr) catalog_->will_change_hold(entry_);
}

StatusOr<std::unique_ptr<ChunkStore>> ChunkStore::open(const StoreConfig& config, Loop* loop,
                                                       std::vector<NvmeDevice> devices,
                                                       MetadataStore* metadata,
                                                       std::shared_ptr<SharedMedium> shared,
                                                       RetainedSlabs retained,
                                                       std::shared_ptr<Accelerator> accelerator) {
  TERRACE_RETURN_IF_ERROR(config.validate());
  if (devices.empty() != (metadata == nullptr)) {
    return error(StatusCode::kInvalidArgument, "an nvme tier needs a device and a metadata store");
  }
  if ((accelerator == nullptr) != (config.hbm_bytes == 0)) {
    return error(StatusCode::kInvalidArgument, "hbm_bytes=" + std::to_string(config.hbm_bytes) +
                                                   (accelerator == nullptr ? " without" : " with") +
                                                   " a device");
  }
  if (retained.keeper != nullptr && metadata == nullptr) {
    return error(StatusCode::kInvalidArgument,
                 "dram that outlives the store needs an nvme tier: the index there says what is "
                 "younger");
  }
  TERRACE_ASSIGN_OR_RETURN(
      std::unique_ptr<Store> store,
      Store::open({config, loop, std::move(devices), metadata, std::move(shared),
                   std::move(retained), std::move(accelerator)}));
  return std::unique_ptr<ChunkStore>(new ChunkStore(std::move(store)));
}

ChunkStore::ChunkStore(std::unique_ptr<Store> store)
    : owner_(std::move(store)), store_(owner_->parts()), reads_(owner_->reads()) {}
ChunkStore::~ChunkStore() = default;

void ChunkStore::close(Op* op) {
  owner_->close(op);
}

StoreAdmin& ChunkStore::admin() {
  return owner_->admin();
}

Purger& ChunkStore::purger() {
  return owner_->purger();
}

// Sharing domains and their memory.

void ChunkStore::assign_domain(NamespaceId ns, DomainId domain) {
  store_.domains.assign(ns, domain);
  store_.usage.assign(ns, domain);
}

void ChunkStore::assign_runs(NamespaceId blocks, NamespaceId runs) {
  store_.puts->set_runs(blocks, runs);
}

void ChunkStore::name_namespace(NamespaceId ns, const NamespaceDigest& digest) {
  store_.shared->know(ns, digest);
}

std::optional<SlabAddress> ChunkStore::slab_address_of(const std::byte* address) const {
  return store_.arena->slab_address_of(address);
}

StatusOr<SlabDescriptor> ChunkStore::export_slab(uint32_t slab) {
  return store_.arena->export_slab(slab);
}

void ChunkStore::renew_slabs(DomainId domain) {
  store_.balancer->renew(domain);
}

size_t ChunkStore::stale_slabs() const {
  return store_.balancer->stale();
}

void ChunkStore::limit_tenants(TenantLimits limits) {
  store_.quota->limit_tenants(std::move(limits));
}

Displacements ChunkStore::take_displacements() {
  return std::exchange(store_.displacements, {});
}

DomainId ChunkStore::domain_of(NamespaceId ns) const {
  return store_.domains.of(ns);
}

Status ChunkStore::index_failure() const {
  return store_.nvme->present() ? store_.rows->failure() : ok_status();
}

void ChunkStore::on_slab_memory(SlabListener listener) {
  store_.registry->listen(std::move(listener));
}

std::span<std::byte> ChunkStore::staging_memory() {
  return store_.staging->whole();
}

// Finding.

std::optional<ObjectInfo> ChunkStore::find(NamespaceId ns, const ChunkKey& key) const {
  return find_object(store_, ns, key);
}

std::vector<std::optional<ObjectInfo>> ChunkStore::find_all(NamespaceId ns,
                                                            std::span<const ChunkKey> keys,
                                                            std::vector<Pin>* pins) {
  const std::vector<uint32_t> ids = store_.index.find_all(ns, keys);
  std::vector<std::optional<ObjectInfo>> infos;
  infos.reserve(keys.size());
  for (size_t i = 0; i < keys.size(); ++i) {
    infos.push_back(find_object(store_, ns, keys[i], ids[i]));
    if (pins != nullptr && ids[i] != kNoEntry) store_.catalog->will_change_hold(ids[i]);
  }
  if (pins == nullptr) return infos;
  pins->reserve(pins->size() + keys.size());
  for (size_t i = 0; i < keys.size(); ++i) {
    if (ids[i] == kNoEntry || !infos[i]) continue;
    store_.catalog->pin(ids[i]);
    pins->push_back(Pin(store_.catalog, ids[i]));
  }
  return infos;
}

/// Each pass follows one pointer for all objects, so that their cache misses overlap.
void ChunkStore::will_open(NamespaceId ns, std::span<const ChunkKey> keys) const {
  will_find(ns, keys);
  std::vector<const ArenaSpace*> copies;
  copies.reserve(keys.size());
  for (const ChunkKey& key : keys) {
    const uint32_t id = store_.index.find(ns, key);
    if (id != kNoEntry && store_.dram_copy(id) != nullptr) {
      copies.push_back(store_.dram_copy(id).get());
    }
  }
  for (const ArenaSpace* copy : copies) prefetch_line(copy->extents().data());
  for (const ArenaSpace* copy : copies) {
    const std::byte* const header = copy->first_run().data();
    for (size_t at = 0; at < 256; at += 64) prefetch_line(header + at);
  }
}

void ChunkStore::will_find(NamespaceId ns, std::span<const ChunkKey> keys) const {
  store_.index.prefetch(ns, keys);
}

std::optional<ObjectTraits> ChunkStore::describe(NamespaceId ns, const ChunkKey& key) const {
  return describe_object(store_, ns, key);
}

void ChunkStore::touch(NamespaceId ns, std::span<const ChunkKey> keys) {
  store_.balancer->used(store_.domains.of(ns));
  uint32_t behind = kNoEntry;
  for (size_t i = keys.size(); i > 0; --i) {
    const uint32_t id = store_.index.find(ns, keys[i - 1]);
    if (id != kNoEntry) store_.catalog->touch(id);
    // A cold part follows its hot part, and no block follows it.
    if (i > 1 && keys[i - 1] == cold_key(keys[i - 2])) {
      const uint32_t hot = store_.index.find(ns, keys[i - 2]);
      if (id != kNoEntry && hot != kNoEntry) store_.catalog->link(id, hot);
      continue;
    }
    if (id != kNoEntry && behind != kNoEntry && id != behind) store_.policy->follows(behind, id);
    behind = id;
  }
}

std::optional<uint64_t> ChunkStore::claim_stamp(NamespaceId ns) const {
  const bool has_lower_tier = store_.nvme->present() || store_.shared->present();
  if (has_lower_tier || store_.purges->max_age(ns).count() > 0) return std::nullopt;
  return std::max(store_.purges->stamp(ns), store_.purges->second_save_stamp_min());
}

void ChunkStore::claim(NamespaceId ns, std::span<const ChunkKey> keys) {
  constexpr size_t kSystemPromptShare = 4;  // it is at most 1 / this of a prompt
  if (!claim_stamp(ns)) return;
  PromptUnits& units = store_.policy->units();
  for (size_t end = keys.size(); end > 0; --end) {
    const uint32_t id = store_.index.find(ns, keys[end - 1]);
    const uint32_t unit = id == kNoEntry ? kNoEntry : units.of(id);
    if (unit == kNoEntry || store_.index[id].retained) continue;
    // A conversation forks near its end. The other branches of a system prompt may all be claimed.
    const bool is_near_beginning = end * kSystemPromptShare <= keys.size();
    if (is_near_beginning ? units.has_branches(unit, 2) : units.is_shared(unit)) return;
    // So long a branch may belong to another engine, which would lose its hit with this prefix.
    if (units.has_long_branch(unit, end)) return;
    units.claim(unit);
    store_.metrics.claimed_units.add();
  }
}

void ChunkStore::replaced(NamespaceId ns, std::span<const ChunkKey> keys) {
  for (const ChunkKey& key : keys) {
    for (const ChunkKey& part : {key, cold_key(key)}) {
      const uint32_t id = store_.index.find(ns, part);
      if (id != kNoEntry) store_.checkpoints->replace(id);
    }
  }
}

ShadowGains ChunkStore::requested(const PromptUse& prompt, size_t found) {
  std::vector<uint32_t> objects;
  if (prompt.whole) objects = store_.index.find_all(prompt.names);
  PromptUse with_objects = prompt;
  with_objects.objects = objects;
  store_.policy->requested(with_objects);
  if (prompt.optional) return {};  // no use, so none in the shadow caches either
  const ShadowGains gains = store_.guard->requested(with_objects, found);
  if (prompt.places.empty()) {
    const size_t hits = std::min(std::max<size_t>(found, prompt.usable), prompt.names.size());
    store_.admission->requested(static_cast<double>(prompt.names.size() - hits), gains.lru);
  }
  return gains;
}

std::optional<LearnedParameters> ChunkStore::learned_parameters() const {
  PolicyLearning* const learning = store_.policy->learning();
  return learning != nullptr ? std::optional(learning->learner().parameters()) : std::nullopt;
}

bool ChunkStore::adopt_parameters(const LearnedParameters& parameters) {
  PolicyLearning* const learning = store_.policy->learning();
  return learning != nullptr && learning->learner().adopt(parameters);
}

double ChunkStore::learned_lead() const {
  return store_.guard->lead();
}

void ChunkStore::set_fleet_lead(double lead) {
  store_.guard->set_fleet_lead(lead);
}

void ChunkStore::count_miss(NamespaceId ns, const ChunkKey& key) {
  Removal* const gone = store_.removals.newest(ns, key);
  if (gone == nullptr) return store_.metrics.misses[kMissUnknown].add();
  ++gone->misses;
  gone->last_miss = store_.loop->now();
  store_.metrics.misses[static_cast<size_t>(gone->reason)].add();
}

void ChunkStore::count_miss_of_any(std::span<const std::pair<NamespaceId, ChunkKey>> objects) {
  for (const auto& [ns, key] : objects) {
    const Removal* const gone = store_.removals.newest(ns, key);
    if (gone != nullptr && gone->last) return count_miss(ns, key);
  }
  store_.metrics.misses[kMissUnknown].add();
}

StatusOr<Pin> ChunkStore::pin(NamespaceId ns, const ChunkKey& key) {
  const uint32_t id = store_.index.find(ns, key);
  if (id == kNoEntry) return StatusCode::kNotFound;
  store_.catalog->pin(id);
  return Pin(store_.catalog, id);
}

bool ChunkStore::list_step(ListScan* scan) const {
  const auto by_key = [](const Listed& a, const Listed& b) { return a.key < b.key; };
  const Index& index = store_.index;
  const uint32_t end = std::min(index.ids_end(), scan->next + kListStepEntries);
  std::vector<Listed>& found = scan->found;  // a heap with the largest key on top
  for (; scan->next < end && scan->limit > 0; ++scan->next) {
    const IndexEntry& entry = index[scan->next];
    const bool visible = entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked);
    if (!visible || entry.ns != scan->ns) continue;
    if (scan->after && !(*scan->after < entry.key)) continue;
    if (found.size() == scan->limit) {
      if (!(entry.key < found.front().key)) continue;
      std::pop_heap(found.begin(), found.end(), by_key);
      found.pop_back();
    }
    found.push_back({entry.key, info_of(store_, scan->next)});
    std::push_heap(found.begin(), found.end(), by_key);
  }
  if (scan->next < index.ids_end() && scan->limit > 0) return false;
  std::sort_heap(found.begin(), found.end(), by_key);
  return true;
}

NamespaceUsage ChunkStore::usage(NamespaceId ns) const {
  return store_.usage.of(ns);
}

NamespaceUsage ChunkStore::usage(DomainId domain) const {
  return store_.usage.of(domain).usage;
}

bool ChunkStore::may_be_shared(NamespaceId ns) const {
  return store_.shared->may_have(ns);
}

void ChunkStore::share_all() {
  if (store_.shared->present()) store_.shared_write_back->drain();
}

bool ChunkStore::evict_step(EvictScan* scan) {
  constexpr uint32_t kEntriesPerStep = 16384, kLeavingMax = 512;
  const uint32_t end = std::min(store_.index.ids_end(), scan->next + kEntriesPerStep);
  for (; scan->next < end && *scan->leaving < kLeavingMax && !store_.closing(); ++scan->next) {
    const IndexEntry& entry = store_.index[scan->next];
    const bool visible = entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked);
    if (!visible || entry.retained || !scan->namespaces.contains(entry.ns)) continue;
    ++*scan->leaving;
    store_.evictor->evict_for_quota(scan->next, [left = scan->leaving](const Status&) { --*left; });
  }
  return scan->next >= store_.index.ids_end() && *scan->leaving == 0;
}

void ChunkStore::forget_namespace(NamespaceId ns) {
  store_.usage.forget(ns);
  store_.domains.forget(ns);
  store_.puts->forget_namespace(ns);
  store_.purges->forget_owner(ns);
  store_.shared->forget(ns);
}

uint32_t ChunkStore::highest_namespace() const {
  return owner_->highest_namespace();
}

// Reading.

Status ChunkStore::open_reader(NamespaceId ns, const ChunkKey& key, uint64_t owner,
                               ChunkReader* reader, Op* op) {
  if (store_.closing()) return closing();
  return reads_.open_reader(ns, key, owner, reader, op);
}

void ChunkStore::cancel_open(ChunkReader* reader, StatusCode why) {
  reads_.cancel_open(reader, why);
}

Status ChunkStore::read(ChunkReader* reader, uint32_t section, uint32_t first_unit, uint32_t units,
                        ReadBuffer* into, Op* op) {
  if (store_.closing()) return closing();
  return reads_.read(reader, section, first_unit, units, into, op);
}

bool ChunkStore::open_resident(NamespaceId ns, const ChunkKey& key, uint64_t owner,
                               ChunkReader* reader) {
  return !store_.closing() && reads_.open_resident(ns, key, owner, reader);
}

bool ChunkStore::read_resident(ChunkReader* reader, uint32_t section, uint32_t first_unit,
                               uint32_t units, ReadBuffer* into) {
  return !store_.closing() && reads_.read_resident(reader, section, first_unit, units, into);
}

bool ChunkStore::resident(const ChunkReader& reader, std::vector<iovec>* memory) const {
  return reads_.resident(reader, memory);
}

Status ChunkStore::prefetch(NamespaceId ns, const ChunkKey& key, Op* op) {
  if (store_.closing()) return closing();
  return owner_->prefetcher().prefetch(ns, key, op);
}

void ChunkStore::verify_soon(NamespaceId ns, const ChunkKey& key) {
  const uint32_t id = store_.index.find(ns, key);
  if (store_.closing() || id == kNoEntry || store_.dram_copy(id) == nullptr) return;
  store_.first_use->verify(id, true, [](const Status&) {});
}

void ChunkStore::use_io_threads(IoThreads* io_threads) {
  store_.io_threads = io_threads;
}

void ChunkStore::on_removal(std::function<void(const Removal&)> listener) {
  store_.removals.listener = std::move(listener);
}

void ChunkStore::on_tier_change(std::function<void(const TierChange&)> listener) {
  store_.on_tier_change = std::move(listener);
}

uint32_t ChunkStore::readable_devices() const {
  return store_.nvme->readable_devices();
}

void ChunkStore::on_quarantine(std::function<void(const ChunkKey& key)> listener) {
  store_.on_quarantine = std::move(listener);
}

// Device memory.

StatusOr<DeviceView> ChunkStore::device_view(const ChunkReader& reader) const {
  return reads_.device_view(reader);
}

void ChunkStore::keep_hbm_for(DomainId domain) {
  store_.hbm->keep_for(domain);
}

void ChunkStore::call_device_back() {
  store_.hbm->take_back();
}

void ChunkStore::on_device_recall(std::function<void(uint64_t loan)> listener) {
  store_.on_device_recall = std::move(listener);
}

// Writing.

Status ChunkStore::open_writer(PutSpec spec, ChunkWriter* writer, Op* op) {
  if (store_.closing()) return closing();
  return store_.puts->open_writer(std::move(spec), writer, op);
}

void ChunkStore::cancel_open(ChunkWriter* writer) {
  store_.puts->cancel_open(writer);
}

std::vector<iovec> ChunkStore::memory(ChunkWriter* writer, uint32_t section, uint64_t offset,
                                      uint64_t bytes) {
  return store_.puts->memory(*writer, section, offset, bytes);
}

Status ChunkStore::landed(ChunkWriter* writer, uint32_t section, uint32_t first_unit,
                          std::span<const uint32_t> crcs, std::span<const uint32_t> computed) {
  return store_.puts->landed(writer, section, first_unit, crcs, computed);
}

Status ChunkStore::commit(ChunkWriter* writer, Op* op) {
  if (store_.closing()) return closing();
  return store_.puts->commit(writer, op);
}

Status ChunkStore::erase(NamespaceId ns, const ChunkKey& key, Op* op) {
  if (store_.closing()) return closing();
  if (store_.index.find(ns, key) == kNoEntry && !store_.shared->knows(ns)) {
    return StatusCode::kNotFound;
  }
  remove_object(store_, ns, key, RemovalReason::erased,
                [op](const Status& result) { op->done(result); });
  return ok_status();
}

// Single flight.

Status ChunkStore::generate_or_wait(NamespaceId ns, const ChunkKey& key, Nanos patience,
                                    Nanos hold_max, HeldRight* right, Op* op) {
  if (store_.closing()) return closing();
  return owner_->single_flight().wait(ns, key, patience, hold_max, right, op);
}

void ChunkStore::cancel_wait(const HeldRight* right, StatusCode why) {
  owner_->single_flight().cancel(right, why);
}

// State.

const StoreMetrics& ChunkStore::metrics() const {
  return store_.metrics;
}

ChunkStore::TierUse ChunkStore::tier_use(Tier tier) const {
  const auto i = static_cast<size_t>(tier);
  store_.update_gauges();
  return {store_.metrics.capacity_bytes[i].get(), store_.metrics.used_bytes[i].get(),
          store_.metrics.objects[i].get()};
}

double ChunkStore::price(NamespaceId ns, uint32_t victims) const {
  return store_.prices->of_node(store_.domains.of(ns), victims);
}

bool ChunkStore::evicts_in_lru_order() const {
  return store_.config.policy != PolicyKind::value && store_.metrics.learned_order.get() == 0;
}

bool ChunkStore::hbm_works() const {
  return store_.hbm->works();
}

uint32_t ChunkStore::load_us(TierMask tiers) const {
  return expected_load_us(store_, tiers);
}
}  // namespace terrace
