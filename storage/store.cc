#include "storage/store.h"

#include <functional>
#include <string>
#include <utility>

#include "base/system/buffer.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/purge_guard.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/index/metadata_store.h"
#include "storage/index/row_queue.h"
#include "storage/maintenance/purger.h"
#include "storage/maintenance/reuse_stats_recorder.h"
#include "storage/maintenance/scrubber.h"
#include "storage/maintenance/store_admin.h"
#include "storage/maintenance/trimmer.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/nvme/staging.h"
#include "storage/placement/checkpoints.h"
#include "storage/placement/eviction_guard.h"
#include "storage/placement/evictor.h"
#include "storage/placement/first_use_verifier.h"
#include "storage/placement/namespace_quota.h"
#include "storage/placement/nvme_write_admission.h"
#include "storage/placement/nvme_writer.h"
#include "storage/placement/promoter.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/relocator.h"
#include "storage/placement/retention_table.h"
#include "storage/placement/slab_balancer.h"
#include "storage/placement/slab_registry.h"
#include "storage/placement/spare_copies.h"
#include "storage/placement/write_back.h"
#include "storage/placement/write_spec.h"
#include "storage/policy/prompt_units.h"
#include "storage/publishing/shared_publisher.h"
#include "storage/publishing/shared_write_back.h"
#include "storage/recovery/dram_recovery.h"
#include "storage/recovery/nvme_recovery.h"
#include "storage/requests/object_reads.h"
#include "storage/requests/prefetcher.h"
#include "storage/requests/puts.h"
#include "storage/requests/shared_loader.h"
#include "storage/shared/shared_sweeper.h"
#include "storage/shared/shared_tier.h"
#include "storage/shared/single_flight.h"

namespace terrace {

/// The parts in the order of their construction.
struct Store::Owned {
  Owned(StoreSetup* setup, std::unique_ptr<Arena> its_arena, BufferPool buffers);

  StoreParts parts;
  std::unique_ptr<Arena> arena;
  NvmeTier nvme;
  std::unique_ptr<Staging> staging;
  RowQueue rows;
  ObjectCatalog catalog;
  TierPrices prices;
  PurgeGuard purges;
  std::unique_ptr<HbmTier> hbm;        // ~Store() destroys it before the other parts
  std::unique_ptr<SharedTier> shared;  // the same
  Evictor evictor;
  Reclaimer reclaimer;
  EvictionGuard guard;
  FirstUseVerifier first_use;
  NamespaceQuota quota;
  NvmeWriteAdmission admission;
  NvmeWriter nvme_writer;
  Promoter promoter;
  RetentionTable retention;  // outlives the puts, which reserve pinned bytes
  Puts puts;
  Relocator relocator;
  SpareCopies spares;
  SharedLoader shared_loader;
  SharedPublisher shared_publisher;
  SlabBalancer balancer;
  SlabRegistry registry;
  WriteBack write_back;
  Checkpoints checkpoints;
  SharedWriteBack shared_write_back;
  SharedSweeper sweeper;
  SingleFlight single_flight;
  ObjectReads reads;
  Prefetcher prefetcher;
  Scrubber scrubber;
  Trimmer trimmer;
  ReuseStatsRecorder reuse_stats;
  StoreAdmin admin;
  Purger purger;
};

Store::Owned::Owned(StoreSetup* setup, std::unique_ptr<Arena> its_arena, BufferPool buffers)
    : parts(setup->config, setup->loop, setup->devices.empty() ? Tier::dram : Tier::nvme),
      arena(std::move(its_arena)),
      nvme(setup->devices, parts.loop, parts.config, &parts.metrics),
      staging(std::make_unique<Staging>(parts.loop, std::move(buffers), parts.config.device_timeout,
                                        setup->devices.size())),
      rows(setup->metadata, parts.loop, &parts.callback_ops),
      catalog(parts),
      prices(parts),
      hbm(std::make_unique<HbmTier>(parts, std::move(setup->accelerator))),
      shared(std::make_unique<SharedTier>(parts, std::move(setup->shared))),
      evictor({&parts.index, &parts.dram_copies, parts.policy.get(), &catalog, arena.get(), &nvme,
               &rows, shared.get(), &prices, &admission, &write_back, &parts.metrics,
               &parts.loop->clock(), &parts.gate, std::bind_front(&StoreParts::later, &parts),
               [this] { reclaimer.kick(); }}),
      reclaimer(parts),
      guard({parts.policy->learning(), &parts.index, &parts.metrics, &parts.loop->clock()}),
      first_use(parts),
      quota(parts),
      admission({parts.policy.get(), &parts.metrics, &parts.loop->clock(),
                 [this] { return prices.nvme(); },
                 [this](const std::vector<uint32_t>& ids) {
                   if (parts.config.write_through) write_back.write_admitted(ids);
                 }},
                parts.config.nvme_write_budget_gib_per_day * kGiB,
                // The shared tier copies from NVMe, and the shadow caches do not count its hits.
                parts.config.has_shared() ? 0 : parts.config.write_filter_loss_permille),
      nvme_writer({&nvme, &rows, &parts.metrics, &parts.loop->clock(),
                   parts.config.flush_before_acknowledge,
                   [this](Task task) { parts.later(std::move(task)); },
                   [this] { reclaimer.kick(); }}),
      promoter(parts),
      retention(parts),
      puts(parts),
      relocator(parts),
      spares({parts.loop, &parts.index, &parts.policy->units(), &nvme, &catalog, &relocator,
              [this](uint32_t id) { checkpoints.write_now(id); },
              std::bind_front(&StoreParts::later, &parts)}),
      shared_loader(parts),
      shared_publisher(parts),
      balancer(parts),
      registry(parts, [this](uint32_t slab) { reclaimer.slab_replaced(slab); }),
      write_back({&parts.index, &parts.dram_copies, &catalog, &retention, arena.get(), &nvme, &rows,
                  &admission, &nvme_writer, &first_use, &relocator, &parts.metrics,
                  &parts.loop->clock(), parts.config.flush_before_acknowledge,
                  std::bind_front(write_spec_of, std::cref(parts)),
                  std::bind_front(device_for, std::cref(parts)),
                  std::bind_front(&StoreParts::later, &parts), [this] { reclaimer.kick(); }}),
      checkpoints(parts),
      shared_write_back(parts),
      sweeper(parts),
      single_flight(parts),
      reads(parts),
      prefetcher(parts, reads),
      scrubber(parts),
      trimmer(parts),
      reuse_stats(parts),
      admin(parts),
      purger(parts, purges) {
  parts.arena = arena.get();
  parts.nvme = &nvme;
  parts.staging = staging.get();
  parts.metadata = setup->metadata;
  parts.rows = &rows;
  parts.catalog = &catalog;
  parts.prices = &prices;
  parts.purges = &purges;
  parts.hbm = hbm.get();
  parts.shared = shared.get();
  parts.evictor = &evictor;
  parts.reclaimer = &reclaimer;
  parts.guard = &guard;
  parts.admission = &admission;
  parts.first_use = &first_use;
  parts.quota = &quota;
  parts.nvme_writer = &nvme_writer;
  parts.promoter = &promoter;
  parts.puts = &puts;
  parts.relocator = &relocator;
  parts.retention = &retention;
  parts.shared_loader = &shared_loader;
  parts.shared_publisher = &shared_publisher;
  parts.shared_write_back = &shared_write_back;
  parts.balancer = &balancer;
  parts.registry = &registry;
  parts.write_back = &write_back;
  parts.checkpoints = &checkpoints;
  parts.trimmer = &trimmer;
}

Store::Store(std::unique_ptr<Owned> owned) : owned_(std::move(owned)) {
  StoreParts& parts = owned_->parts;
  parts.update_gauges = [this] { update_gauges(); };
  parts.space_changed = [reclaimer = parts.reclaimer] { reclaimer->kick(); };
  parts.policy->units().on_reach([&parts](uint32_t id, bool unreachable) {
    Counter& bytes = parts.metrics.unreachable_bytes;
    if (!unreachable) return bytes.sub(parts.index[id].stored_bytes());
    bytes.add(parts.index[id].stored_bytes());
  });
  subscribe();
}

/// Subscribes each part that follows what happens to objects.
void Store::subscribe() {
  ObjectCatalog& catalog = owned_->catalog;
  if (owned_->hbm->present()) catalog.subscribe(owned_->hbm.get());
  catalog.subscribe(&owned_->retention);
  catalog.subscribe(&owned_->promoter);
  catalog.subscribe(&owned_->write_back);
  catalog.subscribe(&owned_->checkpoints);
  if (owned_->shared->present()) catalog.subscribe(&owned_->shared_write_back);
  catalog.subscribe(&owned_->reclaimer);
  catalog.subscribe(&owned_->guard);
  catalog.subscribe(&owned_->quota);
  catalog.subscribe(&owned_->spares);
}

/// The store may not have been closed. The destructor starts nothing and waits for nothing; it
/// leaves memory that a hanging device may still use unfreed.
Store::~Store() {
  Owned& parts = *owned_;
  parts.arena->leave_contents();  // the next run recovers them if a keeper has them
  parts.scrubber.stop();
  parts.admin.stop_local_passes();
  parts.trimmer.stop();
  parts.purger.stop();
  parts.retention.stop();
  parts.checkpoints.stop();
  parts.spares.stop();
  parts.puts.stop();
  parts.balancer.stop();
  parts.registry.stop();
  parts.parts.update_gauges = [] {};
  const bool hangs = parts.nvme.hanging() > 0 || parts.hbm->hanging() > 0;
  if (hangs) {
    parts.arena->abandon();
    parts.staging->abandon();
  }
  parts.hbm.reset();
  if (parts.shared->hanging() > 0) parts.arena->abandon();
  parts.shared.reset();
  parts.nvme.close();
  parts.parts.dram_copies = DramCopies();  // before the arena is destroyed
}

StoreParts& Store::parts() {
  return owned_->parts;
}
ObjectReads& Store::reads() {
  return owned_->reads;
}
Prefetcher& Store::prefetcher() {
  return owned_->prefetcher;
}
SingleFlight& Store::single_flight() {
  return owned_->single_flight;
}
StoreAdmin& Store::admin() {
  return owned_->admin;
}
Purger& Store::purger() {
  return owned_->purger;
}

// Opening.

namespace {

Status check_devices(const std::vector<NvmeDevice>& devices) {
  for (const NvmeDevice& each : devices) {
    if (each.device == nullptr) continue;
    const uint64_t size = each.device->size_bytes();
    if (size >= 2 * NvmeMap::kReservedBytes && size <= ExtentMap::kBytesMax) continue;
    return error(StatusCode::kInvalidArgument,
                 "device " + each.path + " of the nvme tier has " + std::to_string(size) +
                     " bytes: 2 MiB to 16 TiB of a device can be used (nvme_bytes)");
  }
  return ok_status();
}
}  // namespace

StatusOr<std::unique_ptr<Store>> Store::open(StoreSetup setup) {
  TERRACE_RETURN_IF_ERROR(check_devices(setup.devices));
  RetainedSlabs retained = std::move(setup.retained);
  TERRACE_ASSIGN_OR_RETURN(
      std::unique_ptr<Arena> arena,
      Arena::create(setup.config, retained.keeper == nullptr ? nullptr : &retained));
  BufferPool buffers;
  if (!setup.devices.empty()) {
    const size_t count = setup.config.staging_size() / kMiB;
    TERRACE_ASSIGN_OR_RETURN(buffers, BufferPool::create(count, Staging::kBufferBytes));
  }
  std::unique_ptr<Store> store(
      new Store(std::make_unique<Owned>(&setup, std::move(arena), std::move(buffers))));
  TERRACE_RETURN_IF_ERROR(store->owned_->hbm->open());
  TERRACE_RETURN_IF_ERROR(store->recover(retained));
  store->start();
  return store;
}

Status Store::recover(const RetainedSlabs& retained) {
  StoreParts& parts = owned_->parts;
  for (const auto& [ns, domain] : retained.namespaces) parts.domains.assign(ns, domain);
  owned_->reuse_stats.recall();
  if (owned_->nvme.present()) {
    NvmeRecovery recovery(parts);
    TERRACE_RETURN_IF_ERROR(recovery.run());
    highest_namespace_ = recovery.highest_namespace();
    if (retained.keeper != nullptr) {
      TERRACE_RETURN_IF_ERROR(DramRecovery(parts, retained).run());
    } else {  // a keeper that does not answer now may return old contents at a later start
      TERRACE_RETURN_IF_ERROR(parts.metadata->set_kept_after(owned_->catalog.last_generation()));
    }
  }
  parts.policy->recall_over();
  return ok_status();
}

void Store::start() {
  const std::span<std::byte> buffers = owned_->staging->whole();
  if (!buffers.empty()) owned_->nvme.expect_memory(buffers);
  owned_->hbm->host_memory(buffers, true);
  owned_->reads.share_staging();
  owned_->registry.start();
  owned_->nvme.on_freed([this] { owned_->reclaimer.kick(); });
  owned_->reclaimer.kick();
  owned_->scrubber.start();
  owned_->retention.start();
  owned_->spares.start();
  owned_->trimmer.start();
  owned_->reuse_stats.start();
  owned_->single_flight.start();
  owned_->shared->start();
  owned_->shared_write_back.start();
  owned_->sweeper.start();
  update_gauges();
  owned_->guard.start();
}

void Store::update_gauges() {
  StoreMetrics& metrics = owned_->parts.metrics;
  const Arena& arena = *owned_->arena;
  metrics.capacity_bytes[kDram].set(arena.capacity_bytes());
  metrics.used_bytes[kDram].set(arena.capacity_bytes() - arena.free_bytes());
  const uint64_t unowned = arena.unowned_bytes() / arena.slab_bytes();
  metrics.slabs_unowned.set(unowned);
  metrics.slabs_owned.set(arena.slab_count() - unowned);
  metrics.slab_domains.set(arena.holdings().size());
  metrics.slab_replace_failures.set(arena.replace_failures());
  metrics.slab_huge_page_refusals.set(arena.huge_page_refusals());
  metrics.slab_keep_failures.set(arena.keep_failures());
  if (owned_->shared->present()) owned_->shared->update_gauges();
  if (owned_->hbm->present()) owned_->hbm->update_gauges();
  if (!owned_->nvme.present()) return;
  owned_->nvme.update_gauges();
  owned_->admission.update();
  metrics.capacity_bytes[kNvme].set(owned_->nvme.total_bytes());
  metrics.used_bytes[kNvme].set(owned_->nvme.used_bytes());
}

// Closing.

void Store::stop_background() {
  owned_->scrubber.stop();
  owned_->hbm->stop();
  owned_->nvme.stop();
  owned_->admin.stop();
  owned_->trimmer.stop();
  owned_->purger.stop();
  owned_->retention.stop();
  owned_->checkpoints.stop();
  owned_->spares.stop();
  owned_->reuse_stats.stop();
  owned_->single_flight.stop();
  owned_->sweeper.stop();
  const bool publishes = owned_->parts.config.demote_on_close;
  publishes ? owned_->shared_write_back.finish() : owned_->shared_write_back.stop();
  owned_->shared->stop();
}

bool Store::idle() const {
  const Owned& parts = *owned_;
  return parts.nvme.idle() && parts.rows.idle() && parts.nvme_writer.idle() &&
         parts.shared->idle() && parts.shared_write_back.idle() && parts.hbm->idle() &&
         parts.write_back.idle() && parts.promoter.idle() && parts.scrubber.idle() &&
         parts.admin.idle() && parts.trimmer.idle() && parts.reuse_stats.idle() &&
         parts.spares.idle() && parts.parts.callback_ops.outstanding() == 0;
}

/// Waits until no part of the store has work in progress, and checks this every millisecond.
class Store::Closing {
 public:
  Closing(Store* store, Op* op) : store_(store), op_(op), timer_([this] { look(); }) {}
  ~Closing() { loop()->disarm(&timer_); }
  void begin() {
    Owned& parts = *store_->owned_;
    store_->stop_background();
    parts.promoter.stop();
    const bool keep = parts.parts.config.demote_on_close && parts.nvme.works();
    if (keep) {
      const bool has_room = parts.prices.nvme() == 0;
      parts.write_back.write_back_all(
          [&](uint32_t id) { return has_room || !parts.checkpoints.replaced(id); },
          [&](uint32_t id) { return parts.parts.policy->admit(id); });
    }
    loop()->arm(&timer_, loop()->now());
  }

 private:
  Loop* loop() { return store_->owned_->parts.loop; }
  void look() {
    if (!store_->idle()) return loop()->arm(&timer_, loop()->now() + milliseconds(1));
    store_->owned_->nvme.on_freed(nullptr);
    loop()->defer(op_, ok_status());
  }
  Store* const store_;
  Op* const op_;
  Timer timer_;
};

void Store::close(Op* op) {
  owned_->parts.gate.close([this, op] {
    closing_ = std::make_shared<Closing>(this, op);
    closing_->begin();
  });
}
}  // namespace terrace
