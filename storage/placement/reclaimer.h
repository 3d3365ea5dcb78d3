// Keeps the watermark of each tier free, and frees space when an allocation fails. It asks the slab
// balancer for slabs of other sharing domains, and the evictor for a domain's own space. These
// parts report their progress through StoreParts::space_changed. Thread-confined.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <unordered_map>

#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/dram/arena.h"
#include "storage/placement/evictor.h"

namespace terrace {

class Reclaimer final : public CatalogObserver {
 public:
  explicit Reclaimer(StoreParts& store) : store_(store) {}
  ~Reclaimer() override { store_.loop->disarm(&next_prices_); }

  /// Allocates arena space for the domain, and evicts objects of the domain if necessary. Null if
  /// objects must be written to NVMe first; the writes have then begun. Null also if the object
  /// does not fit beside the space that eviction may not free. Then nothing is evicted, and the
  /// domain gets another slab if it may have one.
  ///
  /// `put`: the space is for a new object. Eviction then passes over victims that NVMe does not
  /// have yet. If there are no others and write-back is behind, it drops them, so that the node
  /// does not reject new objects to keep old ones.
  std::shared_ptr<ArenaSpace> dram_space(DomainId domain, uint64_t bytes, bool put);
  /// The same for a put that can wait for the writes. `may_drop`: it waits no longer.
  std::shared_ptr<ArenaSpace> put_space(DomainId domain, uint64_t bytes, bool may_drop);
  /// The running puts have so many bytes. DRAM stays free for the next burst of that size.
  void puts_have(uint64_t bytes);
  /// Explains why `bytes` do not fit, with figures and a remedy. For the end of a message.
  std::string why_full(DomainId domain, uint64_t bytes) const;
  /// For the present size of the tiers.
  uint64_t objects_max() const;
  /// The number of objects to evict, so that a reserve below objects_max stays free: the
  /// watermark's share of it, at least one object.
  uint64_t surplus_objects() const;
  /// Checks the watermarks on a later turn.
  void kick();
  void object_added(uint32_t /*id*/, const ObjectFacts& facts) override {
    if (!facts.found_again && surplus_objects() > 0) kick();
  }
  /// The slab has new memory, or was added or removed.
  void slab_replaced(uint32_t slab);

 private:
  static constexpr uint32_t kRowsMax = 2048;  // row deletions at which NVMe eviction pauses

  std::shared_ptr<ArenaSpace> allocate(DomainId domain, uint64_t bytes,
                                       std::span<const Evictor::Unwritten> tries);
  uint64_t burst_bytes() const;
  void step();
  void tell_prices();
  bool step_dram();
  bool step_domain(DomainId domain);
  bool step_nvme();
  /// Free bytes that the domain lacks for its watermark. Unowned slabs count as free for each
  /// domain.
  uint64_t lacking(DomainId domain) const;

  StoreParts& store_;
  bool kicked_ = false;
  Timer next_prices_{[this] { tell_prices(); }};
  /// By domain: an allocation of this size failed. Eviction goes on until one succeeds.
  struct Wanted {
    uint64_t bytes = 0;
    Nanos since{0};
  };
  std::unordered_map<uint32_t, Wanted> dram_wanted_;
  uint64_t burst_bytes_ = 0;  // the most that puts had at once, lately
  Nanos burst_at_{0};
  uint64_t nvme_goal_ = 0;  // bytes to free; grows while the waiting object does not fit
};
}  // namespace terrace
