// Keeps the watermark of each tier free, and frees space when an allocation fails. In DRAM, a
// sharing domain evicts its own objects only; storage/placement/slab_balancer.h decides whether it
// gets slabs of other domains. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <unordered_map>
#include <vector>

#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/dram/arena.h"
#include "storage/policy/evict_plan.h"

namespace terrace {

class Evictor final : public CatalogObserver {
 public:
  explicit Evictor(StoreParts& store) : store_(store) {}

  /// Allocates arena space for the domain, and evicts objects of the domain if necessary. Null if
  /// objects must be written to NVMe first; the writes have then begun. Null also if the object
  /// does not fit beside the space that eviction may not free. Then nothing is evicted, and the
  /// domain gets another slab if it may have one.
  ///
  /// `put`: the space is for a new object. If write-back is behind, objects that are only in DRAM
  /// are dropped without being written to NVMe, so that the node does not reject new objects to
  /// keep old ones.
  std::shared_ptr<ArenaSpace> dram_space(DomainId domain, uint64_t bytes, bool put);
  /// Explains why `bytes` do not fit, with figures and a remedy. For the end of a message.
  std::string why_full(DomainId domain, uint64_t bytes) const;
  /// Removes these objects from DRAM, whatever their value. They are dropped, or written to NVMe
  /// first. Objects in use stay.
  void evict_from_dram(std::span<const uint32_t> ids);
  /// Removes the object from NVMe and thereby from this node, whatever its value. `then` runs on a
  /// later turn, when the space is free or withheld. kFailedPrecondition: the object is in use or
  /// pinned, and stays.
  void evict_from_nvme(uint32_t id, std::function<void(Status)> then);
  /// Removes the least valuable objects of the namespace from this node, whichever tiers they are
  /// in, until `need` bytes of its quota are free. One call removes at most kScanMax objects.
  /// Returns the bytes.
  uint64_t evict_from_namespace(NamespaceId ns, uint64_t need);
  /// The number of objects to evict, so that a reserve below objects_max stays free: the
  /// watermark's share of it, at least one object.
  uint64_t surplus_objects() const;
  /// Checks the watermarks on a later turn.
  void kick();
  void object_added(uint32_t /*id*/, const ObjectFacts& /*facts*/) override {
    if (surplus_objects() > 0) kick();
  }
  /// Evicts the cold part of a hot part too, on a later turn.
  void object_evicted(uint32_t id) override;

 private:
  static constexpr uint32_t kScanMax = 4096;     // unpinned candidates per step
  static constexpr uint32_t kPinnedMax = 32768;  // skipped per step: leases pin many
  static constexpr uint32_t kRowsMax = 2048;     // row deletions at which NVMe eviction pauses

  void step();
  void tell_prices();
  bool step_dram();
  bool step_domain(DomainId domain);
  bool step_nvme();
  /// `nvme_price`: an object of a lower value is not demoted. Below 0: no object is demoted.
  EvictCandidate dram_candidate(uint32_t id, double nvme_price) const;
  EvictCandidate nvme_candidate(uint32_t id) const;
  EvictCandidate quota_candidate(uint32_t id) const;
  /// The price for dram_candidate(). Below 0 if objects may not be demoted, or cannot be now.
  double demotion_price(bool may_demote) const;
  /// Plans the eviction from one list, in the policy's order. Ends when `need` bytes are found, or
  /// `victims_max` objects, or at the limits kScanMax and kPinnedMax.
  EvictPlan plan(Tier tier, uint32_t list, uint64_t need, uint64_t victims_max,
                 bool may_demote) const;
  double price_of(const std::vector<uint32_t>& ids) const;
  void carry_out_in_dram(const EvictPlan& victims, uint64_t victims_max);
  /// Counts and logs that an object leaves DRAM.
  void count_from_dram(uint32_t id, RemovalReason reason, double price);
  /// Evicts objects of the domain and returns the bytes that are free at once. Without
  /// `may_demote`, objects without a copy on NVMe are dropped instead of being written there.
  uint64_t evict_dram(DomainId domain, uint64_t need, bool may_demote,
                      uint64_t victims_max = ~uint64_t{0});
  /// Evicts so many objects, from the domains with the most objects first.
  void evict_surplus_from_dram(uint64_t objects);
  /// Returns the bytes that are free when the rows of the evicted objects are deleted. `whole`: the
  /// size of the object that waits for space, so that eviction chooses a device where it then fits;
  /// 0: no object waits.
  uint64_t evict_nvme(uint64_t need, uint64_t whole, uint64_t victims_max);
  void drop_from_node(uint32_t id, RemovalReason reason, double price);
  /// Returns the bytes that are free when `gone` runs.
  uint64_t drop_from_nvme(uint32_t id, RemovalReason reason, double price,
                          std::function<void(Status)> gone);
  /// Free bytes that the domain lacks for its watermark. Unowned slabs count as free for each
  /// domain.
  uint64_t lacking(DomainId domain) const;

  StoreParts& store_;
  bool kicked_ = false;
  /// By domain: an allocation of this size failed. Eviction goes on until one succeeds.
  struct Wanted {
    uint64_t bytes = 0;
    Nanos since{0};
  };
  std::unordered_map<uint32_t, Wanted> dram_wanted_;
  uint64_t nvme_pending_ = 0;  // bytes whose rows are being deleted
  uint64_t nvme_goal_ = 0;     // bytes to free; grows while the waiting object does not fit
  uint32_t rows_pending_ = 0;
};
}  // namespace terrace
