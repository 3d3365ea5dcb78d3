// What policies know of each object: its worth, and when it was used. Remembers the uses of removed
// objects, and passes them to the next run. Thread-confined.
#pragma once
#include <functional>
#include <memory>
#include <optional>
#include <vector>

#include "base/chunked_array.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/put_order.h"
#include "storage/policy/reuse_model.h"

namespace terrace {

class UseRecords {
 public:
  struct Object {
    Nanos last_use{0};
    uint64_t name = 0;
    float density = 0;         // seconds to recompute x importance x weight, per byte
    UseHistory history{0, 0};  // no uses: the id is free
    Outlook outlook;           // set by PrefixPolicy
  };

  /// `model` null: a GapHistogram. `ghosts`: slots for removed objects, a power of two.
  explicit UseRecords(std::unique_ptr<ReuseModel> model, size_t ghosts = size_t{1} << 18);
  const Object& operator[](uint32_t id) const { return objects_[id]; }
  void set_outlook(uint32_t id, Outlook outlook) { objects_[id].outlook = outlook; }
  /// The last use of the object goes on until `now`.
  void still_used(uint32_t id, Nanos now) { objects_[id].last_use = now; }
  /// Whether the store has an object `id` of this name.
  bool is(uint32_t id, uint64_t name) const {
    return id < objects_.size() && objects_[id].history.uses > 0 && objects_[id].name == name;
  }
  /// All ids are below this.
  uint32_t ids_end() const { return objects_.size(); }
  /// Expected uses per second of holding the object, as its own uses suggest.
  double rate(uint32_t id, Nanos now) const;
  uint64_t memory_bytes() const;

  // As the functions of EvictionPolicy and PolicyHistory.

  void known(uint32_t id, const ObjectWorth& worth, Nanos now);
  void used(uint32_t id, Nanos now);
  void reweigh(uint32_t id, float factor) { objects_[id].density *= factor; }
  void forgotten(uint32_t id);
  void reserve(uint32_t objects);
  bool recall(ReuseStats memory, Nanos taken);
  /// Returns whether the statistics had the object.
  bool known_again(uint32_t id, const ObjectWorth& worth, Nanos now);
  /// Gives `id` the uses and the outlook of `other`.
  void copy_uses(uint32_t id, uint32_t other);
  void recall_over();
  /// Leaves out the objects for which `is_implied` is true.
  std::optional<ReuseStats> remember_step(UseScan* scan,
                                          const std::function<bool(uint32_t id)>& is_implied) const;

 private:
  /// An object that was removed from the store. If it is added again, it continues its history.
  struct Ghost {
    uint64_t name = 0;
    Nanos last_use{0};
    UseHistory history{0, 0};
  };
  static constexpr size_t kRememberedPerStep = 8192;  // objects per remember_step()
  /// The statistics of an earlier run, until recall_over().
  struct Recalled {
    ReuseStats::Object* find(uint64_t name);  // null if no unused record has the name
    size_t bucket_of(uint64_t name) const;
    std::span<ReuseStats::Object> records_of(size_t bucket);
    /// Groups `memory.objects` by bucket.
    void build_buckets();
    std::vector<uint32_t> begins;  // of each bucket in `memory.objects`, and the end
    /// Records of recovered objects have no uses any more.
    ReuseStats memory;
    Nanos taken{0};
    Nanos oldest{0};  // earliest last use
  };
  Object& add(uint32_t id, const ObjectWorth& worth, Nanos now);
  /// A later removal overwrites an earlier one.
  Ghost& ghost_of(uint64_t name) { return ghosts_[name & (ghosts_.size() - 1)]; }

  std::unique_ptr<ReuseModel> model_;
  ChunkedArray<Object> objects_;
  std::vector<Ghost> ghosts_;
  std::optional<Recalled> recalled_;
  PutOrder put_order_;  // until recall_over()
};
}  // namespace terrace
