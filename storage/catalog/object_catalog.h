// The objects of a store: their names, their copies in this node's tiers, their pins, and their
// life from publish() until their last byte is released. Thread-confined.
//
//   publish ... attach_dram, attach_nvme ... drop_dram, remove_nvme_copy ... unlink ... released
//
// An object is visible from publish() to unlink(). Its bytes stay until its row is deleted and its
// last pin is released. Tiers and background work subscribe to these events.
#pragma once
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/system/log.h"
#include "storage/catalog/catalog_observer.h"
#include "storage/catalog/store_parts.h"
#include "storage/dram/arena.h"
#include "storage/format/object_format.h"
#include "storage/format/retention_record.h"
#include "storage/index/metadata_store.h"
#include "storage/nvme/nvme_space.h"

namespace terrace {

class ObjectCatalog {
 public:
  using Then = std::function<void(Status)>;
  explicit ObjectCatalog(StoreParts& store) : store_(store), index_(store.index) {}
  /// Observers are called in the order of their subscription. They must exist while the catalog is
  /// used.
  void subscribe(CatalogObserver* observer) { observers_.push_back(observer); }

  // An object's life.

  /// Makes an object visible that has no copy yet. No other object of its name may be visible.
  uint32_t publish(const ObjectFacts& facts);
  /// Writes `header` in front of the data in `space` and makes the object visible. It replaces an
  /// existing object of the same name, which was unreadable when the new one was started.
  uint32_t publish_in_dram(const ObjectHeader& header, uint64_t header_bytes,
                           const std::shared_ptr<ArenaSpace>& space,
                           const PromptPosition& position = {});
  void touch(uint32_t id);
  /// Sets whether another node has the object too. Then the policy values it less.
  void set_copy(uint32_t id, bool copy);
  /// Makes the object invisible at once and deletes its row. Its space is free when the row is
  /// durably deleted and the last pin is released; with `withhold` the space is not used again
  /// before a restart. `gone` runs on a later turn, when a restart cannot find the object any more.
  void unlink(uint32_t id, bool withhold, Then gone);
  /// As unlink(), and reports the eviction to the observers.
  void evict(uint32_t id, RemovalReason reason, Then gone);
  /// Called when a write of the object to NVMe has ended. Continues an unlink() that waited for it.
  void settle(uint32_t id);
  /// The copy in `tier` failed a check and is never read again. The object stays if it has another
  /// copy.
  void quarantine(uint32_t id, Tier tier);
  /// Protects the object from eviction and keeps its bytes where they are, until unpin().
  void pin(uint32_t id) {
    if (index_[id].pins++ == 0) update_hold(id);
  }
  void unpin(uint32_t id);
  /// A hint that pin() or unpin() follows.
  void will_change_hold(uint32_t id) const;

  // Prefixes and pairs.

  /// As EvictionPolicy::follows(). If `id` has the parent's cold_key(), it is its cold part.
  void link(uint32_t id, uint32_t parent);
  /// Unknown if the object has no unit.
  PromptPosition position_of(uint32_t id) const;
  /// Nullopt: `id` is not the other part of a pair, or this part is gone.
  std::optional<uint32_t> hot_part_of(uint32_t id) const { return other_part(id, false); }
  std::optional<uint32_t> cold_part_of(uint32_t id) const { return other_part(id, true); }

  // Copies.

  void attach_dram(uint32_t id, std::shared_ptr<ArenaSpace> space);
  void drop_dram(uint32_t id);
  /// The catalog becomes the owner of the extents.
  void attach_nvme(uint32_t id, const NvmeCopy& copy);
  /// Removes the NVMe copy of an object that is also in DRAM, and deletes its row. The caller
  /// becomes the owner of the extents. `then` runs when the row is deleted, or with the error; the
  /// object is still pinned at that time.
  void remove_nvme_copy(uint32_t id, Then then);
  /// Replaces the NVMe copy; the row already names the new one. The old space is freed when the
  /// object's last pin is released, because reads may still use it. The caller has pinned the
  /// object. `keep_old`: the old copy becomes the spare copy instead.
  void replace_nvme_copy(uint32_t id, const NvmeCopy& copy, bool keep_old);
  /// True from replace_nvme_copy() until the object's last pin is released.
  bool nvme_copy_replaced(uint32_t id) const { return replaced_.contains(id); }
  /// Does not reuse the space of the replaced copy before a restart, because a row may still name
  /// it.
  void withhold_replaced_copy(uint32_t id);
  /// The row of an object on NVMe. `kept`: as in row_of().
  MetadataRow current_row(uint32_t id, const RetentionRecord* kept) const;

  // Spare copies (object_catalog_spares.cc).

  /// Null if the object has none.
  const SpareCopy* spare_of(uint32_t id) const;
  bool has_readable_spare(uint32_t id) const;
  uint64_t spare_bytes() const { return store_.metrics.spare_bytes.get(); }
  /// The catalog becomes the owner of the extents. Retires an earlier spare copy.
  void attach_spare(uint32_t id, SpareCopy spare);
  /// The spare copy counts as a replaced one. The caller has pinned the object, and writes or
  /// deletes its row before it unpins it.
  void retire_spare(uint32_t id);
  /// Objects whose device does not answer use their spare copies, unless they are in use.
  void switch_to_spares();

  /// Tells the tiers whether eviction may take the object's copies. Call it after a change of the
  /// object's pins, retention or copies.
  void update_hold(uint32_t id);
  /// Moves the object to the right NVMe list of the policy, after a change of its retention or
  /// device.
  void relist(uint32_t id);
  /// The policy's list of an object on NVMe. There is one list per device, and one for all retained
  /// objects, which are never evicted.
  static uint32_t nvme_list_of(const IndexEntry& entry) {
    return entry.retained ? kRetainedList : entry.first_extent.device;
  }

  // Records.

  /// Adds an entry to the removal log; call it before the copy is removed. `last`: this node has no
  /// other copy. `price`: the price of the tier, if that is the reason.
  void log_removal(uint32_t id, Tier tier, RemovalReason reason, bool last, double price = 0);
  /// Tells the store's listener that `tier` has just got or lost its copy of the object.
  void report_copy(uint32_t id, Tier tier);
  /// Returns a new object version. Versions only grow, over restarts too.
  uint64_t next_generation() { return ++generation_; }
  uint64_t last_generation() const { return generation_; }
  void set_last_generation(uint64_t generation) { generation_ = generation; }

 private:
  static constexpr uint32_t kRetainedList = 1 << 16;
  struct PendingRemoval {
    bool withhold = false;
    std::vector<Then> gone;
  };
  /// Counts the object in NamespaceUsage if eviction may not remove it.
  void count_stay(uint32_t id);
  std::optional<uint32_t> other_part(uint32_t id, bool cold) const;
  void row_gone(uint32_t id, const Status& result);
  void release_if_unused(uint32_t id);
  void free_replaced_copy(uint32_t id);
  void swap_with_spare(uint32_t id);
  void fall_back_to_spare(uint32_t id);
  void rewrite_nvme_copy(uint32_t id);
  ObjectWorth worth_of(const ObjectFacts& facts) const;

  StoreParts& store_;
  Index& index_;
  std::vector<CatalogObserver*> observers_;
  std::unordered_map<uint32_t, PendingRemoval> removals_;            // of unlinked objects, by id
  std::unordered_multimap<uint32_t, std::vector<Extent>> replaced_;  // NVMe copies, by id
  std::unordered_map<uint32_t, SpareCopy> spares_;                   // by id
  uint64_t generation_ = 0;
  std::optional<Nanos> recovery_began_;
  bool has_pairs_ = false;  // until then an eviction needs no search for a cold part
  FaultLog quarantines_;
};
}  // namespace terrace
