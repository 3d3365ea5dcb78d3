// The state that the parts of a store share, and pointers to the parts. storage/store.h owns them.
// A part includes the headers of the parts that it calls; tests/tidy.py checks that folders include
// each other in one direction only.
#pragma once
#include <functional>
#include <memory>
#include <utility>

#include "base/events/tier_change.h"
#include "base/loop/callback_ops.h"
#include "base/loop/gate.h"
#include "base/loop/loop.h"
#include "storage/catalog/dram_copies.h"
#include "storage/index/index.h"
#include "storage/policy/eviction_policy.h"
#include "storage/types/object_info.h"
#include "storage/types/removal_log.h"
#include "storage/types/store_config.h"
#include "storage/types/store_metrics.h"
#include "storage/types/tenant_domain.h"
#include "storage/types/tenant_limit.h"
#include "storage/types/usage_table.h"

namespace terrace {

class Arena;
class Checkpoints;
class EvictionGuard;
class Evictor;
class FirstUseVerifier;
class HbmTier;
class IoThreads;
class MetadataStore;
class NamespaceQuota;
class NvmeTier;
class NvmeWriteAdmission;
class NvmeWriter;
class ObjectCatalog;
class Promoter;
class PurgeGuard;
class Puts;
class Reclaimer;
class Relocator;
class RetentionTable;
class RowQueue;
class SharedLoader;
class SharedPublisher;
class SharedTier;
class SharedWriteBack;
class SlabBalancer;
class SlabRegistry;
class Staging;
class TierPrices;
class Trimmer;
class WriteBack;

/// What calls return while the store closes.
inline Status closing() {
  return error(StatusCode::kUnavailable, "the store is closing");
}

/// Every part exists as long as the store. If the node lacks a tier, the tier's part is empty and
/// does not work, so callers need not check whether it exists. Thread-confined, except for
/// `metrics`.
struct StoreParts {
  StoreParts(const StoreConfig& store_config, Loop* its_loop, Tier lowest)
      : config(store_config),
        loop(its_loop),
        removals(store_config.departures_bytes),
        policy(make_policy(store_config.policy, lowest)) {}

  bool closing() const { return gate.closed(); }
  void defer(Op* op, Status result) { loop->defer(op, std::move(result)); }
  /// Runs `task` on a later turn. close() waits for it.
  void later(std::function<void()> task) {
    loop->defer(callback_ops.make([run = std::move(task)](const Status&) { run(); }), ok_status());
  }

  /// Null if the object is not in DRAM.
  const std::shared_ptr<ArenaSpace>& dram_copy(uint32_t id) const {
    return dram_copies.of(index[id]);
  }

  const StoreConfig config;
  Loop* const loop;
  bool has_quota = config.has_quota();  // or has had one in this run
  IoThreads* io_threads = nullptr;      // null: the loop computes all checksums
  StoreMetrics metrics;
  Gate gate;                 // counts running operations; close() waits for them
  CallbackOps callback_ops;  // close() waits for them
  Index index;
  DramCopies dram_copies;
  UsageTable usage;
  Displacements displacements;  // for ChunkStore::take_displacements()
  RemovalLog removals;
  TenantDomains domains;
  /// Its lists: in DRAM one per sharing domain, on NVMe ObjectCatalog::nvme_list_of, in HBM
  /// HbmTier::kList.
  std::unique_ptr<EvictionPolicy> policy;

  // In the order of their folders. A part calls the parts above it and those of its own folder.
  Arena* arena = nullptr;  // dram
  NvmeTier* nvme = nullptr;
  Staging* staging = nullptr;         // empty without an nvme tier
  MetadataStore* metadata = nullptr;  // null without an nvme tier
  RowQueue* rows = nullptr;
  ObjectCatalog* catalog = nullptr;
  TierPrices* prices = nullptr;
  PurgeGuard* purges = nullptr;
  HbmTier* hbm = nullptr;
  SharedTier* shared = nullptr;
  Checkpoints* checkpoints = nullptr;  // storage/placement/
  Evictor* evictor = nullptr;
  EvictionGuard* guard = nullptr;
  NvmeWriteAdmission* admission = nullptr;
  FirstUseVerifier* first_use = nullptr;
  NamespaceQuota* quota = nullptr;
  NvmeWriter* nvme_writer = nullptr;
  Promoter* promoter = nullptr;
  Puts* puts = nullptr;
  Reclaimer* reclaimer = nullptr;
  Relocator* relocator = nullptr;
  RetentionTable* retention = nullptr;
  SharedLoader* shared_loader = nullptr;
  SharedPublisher* shared_publisher = nullptr;
  SharedWriteBack* shared_write_back = nullptr;
  SlabBalancer* balancer = nullptr;
  SlabRegistry* registry = nullptr;
  WriteBack* write_back = nullptr;
  Trimmer* trimmer = nullptr;  // storage/maintenance/

  /// Updates the gauges of all tiers in `metrics`.
  std::function<void()> update_gauges;
  /// Space was taken or freed, or can be freed now. The reclaimer runs on a later turn.
  std::function<void()> space_changed;
  // Listeners that the user of the store set; may be empty.
  std::function<void(const ChunkKey&)> on_quarantine;
  std::function<void(uint64_t loan)> on_device_recall;
  std::function<void(const TierChange&)> on_tier_change;
};
}  // namespace terrace
