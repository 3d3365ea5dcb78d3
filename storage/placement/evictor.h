// Chooses victims in the policy's order, and drops or demotes them. storage/placement/reclaimer.h
// decides when, and for how many bytes. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "base/loop/gate.h"
#include "base/loop/loop.h"
#include "storage/catalog/dram_copies.h"
#include "storage/dram/arena.h"
#include "storage/index/index.h"
#include "storage/policy/evict_plan.h"
#include "storage/policy/eviction_policy.h"
#include "storage/types/removal_log.h"
#include "storage/types/store_metrics.h"

namespace terrace {

class NvmeTier;
class NvmeWriteAdmission;
class ObjectCatalog;
class RowQueue;
class SharedTier;
class TierPrices;
class WriteBack;

class Evictor {
 public:
  /// All outlive the object. The functions are those of StoreParts.
  struct Parts {
    Index* index;
    const DramCopies* dram_copies;
    EvictionPolicy* policy;
    ObjectCatalog* catalog;
    const Arena* arena;
    NvmeTier* nvme;
    const RowQueue* rows;
    const SharedTier* shared;
    const TierPrices* prices;
    NvmeWriteAdmission* admission;
    WriteBack* write_back;
    StoreMetrics* metrics;
    const Clock* clock;
    const Gate* gate;
    std::function<void(Task)> later;
    Task space_changed;
  };
  explicit Evictor(Parts parts) : parts_(std::move(parts)), index_(*parts_.index) {}

  /// What becomes of a victim that only DRAM has, and that is worth a write to NVMe.
  enum class Unwritten : uint8_t {
    demote,     // its write begins, and its space counts as found
    pass_over,  // its write begins, and other victims give the space
    drop,
  };
  /// Evicts whole units of the domain and returns the bytes that are free at once.
  uint64_t evict_dram(DomainId domain, uint64_t need, Unwritten unwritten,
                      uint64_t victims_max = ~uint64_t{0});
  /// Evicts so many objects, from the domains with the most objects first.
  void evict_surplus_from_dram(uint64_t objects);
  /// Returns the bytes that are free when the rows of the evicted objects are deleted. `whole`: the
  /// size of the object that waits for space, so that eviction chooses a device where it then fits;
  /// 0: no object waits. `device`: that object wants this one.
  uint64_t evict_nvme(uint64_t need, uint64_t whole, uint64_t victims_max,
                      std::optional<uint16_t> device = std::nullopt);
  /// Removes these objects from DRAM, whatever their value. They are dropped, or written to NVMe
  /// first. Objects in use stay. `may_wait`: no put needs the space, so none is dropped only
  /// because the device is slow.
  void evict_from_dram(std::span<const uint32_t> ids, bool may_wait);
  /// Removes the object from NVMe and thereby from this node, whatever its value. `then` runs on a
  /// later turn, when the space is free or withheld. kFailedPrecondition: the object is in use or
  /// pinned, and stays.
  void evict_from_nvme(uint32_t id, std::function<void(Status)> then);
  /// Removes the least valuable objects of the namespace from this node, whichever tiers they are
  /// in, until `need` bytes of its quota are free. One call removes at most kScanMax objects.
  /// Returns the bytes.
  uint64_t evict_from_namespace(NamespaceId ns, uint64_t need);
  /// As evict_from_namespace(), for an object that may leave. `gone` runs when a restart cannot
  /// find it any more.
  void evict_for_quota(uint32_t id, std::function<void(Status)> gone);

  /// Evicted objects whose rows are being deleted. Their space is free afterwards.
  struct Leaving {
    uint64_t bytes = 0;
    uint32_t rows = 0;
  };
  const Leaving& leaving_nvme() const { return leaving_nvme_; }

 private:
  static constexpr uint32_t kScanMax = 4096;       // unpinned candidates per step
  static constexpr uint32_t kPinnedMax = 32768;    // skipped per step: leases pin many
  static constexpr uint32_t kPassedFreely = 64;    // unwritten candidates of one step
  static constexpr uint32_t kPassedPerVictim = 8;  // further ones that cost one more victim

  /// Of the victims of one plan.
  struct Demotion {
    bool is_possible = false;
    std::optional<double> price{};  // for NvmeWriteAdmission::admits()
    bool may_skip = true;           // the write filter applies
    bool has_skipped = false;       // any victim
  };
  enum class Write : uint8_t { admitted, refused, skipped };

  Demotion demotion(bool is_wanted) const;
  Write decide_write(uint32_t id, Demotion* to_nvme) const;
  EvictCandidate dram_candidate(uint32_t id, Demotion* to_nvme) const;
  EvictCandidate nvme_candidate(uint32_t id) const;
  EvictCandidate quota_candidate(uint32_t id) const;
  /// Whether the object leaves with the victim before it, even if that has made enough room.
  bool leaves_with(Tier tier, uint32_t id, const EvictCandidate& victim) const;
  /// Plans the eviction from one list, in the policy's order. Ends with the victim that completes
  /// `need` bytes and what leaves_with() it, or with `victims_max` objects, or at the limits
  /// kScanMax and kPinnedMax.
  EvictPlan plan(Tier tier, uint32_t list, uint64_t need, uint64_t victims_max,
                 Unwritten unwritten = Unwritten::drop) const;
  EvictPlan plan_nvme(uint64_t need, uint64_t whole, uint64_t victims_max,
                      std::optional<uint16_t> device) const;
  bool spans_namespaces(uint32_t id) const;
  void evict(uint32_t id, RemovalReason reason, std::function<void(Status)> gone);
  /// Evicts the cold part of a hot part too, on a later turn.
  void evict_cold_part(uint32_t id, RemovalReason reason);
  double price_of(Tier tier, const std::vector<uint32_t>& ids) const;
  /// Counts why NVMe has no copy of a victim that leaves DRAM.
  void count_unwritten(uint32_t id, Demotion* to_nvme);
  void carry_out_in_dram(const EvictPlan& victims, bool may_skip);
  /// Counts and logs that an object leaves DRAM.
  void count_from_dram(uint32_t id, RemovalReason reason, double price);
  void drop_from_node(uint32_t id, RemovalReason reason, double price,
                      std::function<void(Status)> gone = nullptr);
  /// Returns the bytes that are free when `gone` runs.
  uint64_t drop_from_nvme(uint32_t id, RemovalReason reason, double price,
                          std::function<void(Status)> gone);

  const Parts parts_;
  Index& index_;
  Leaving leaving_nvme_;
};
}  // namespace terrace
