// What policies know of each object: its worth, and when it was used. Remembers the uses of removed
// objects, and passes them to the next run. Thread-confined.
#pragma once
#include <memory>
#include <optional>
#include <vector>

#include "base/chunked_array.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/reuse_model.h"

namespace terrace {

class UseRecords {
 public:
  struct Object {
    Nanos last_use{0};
    uint64_t name = 0;
    float density = 0;         // seconds to recompute x importance x weight, per byte
    UseHistory history{0, 0};  // no uses: the id is free
    Outlook outlook;           // set by LearnedPolicy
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
  /// Whether an object of this name was used at `time` or later, and has been removed since.
  bool removed_since(uint64_t name, Nanos time) const {
    const Ghost& ghost = ghosts_[name & (ghosts_.size() - 1)];
    return ghost.name == name && ghost.last_use >= time;
  }
  /// All ids are below this.
  uint32_t ids_end() const { return objects_.size(); }
  /// Expected uses per second of holding the object, as its own uses suggest.
  double rate(uint32_t id, Nanos now) const;
  void describe(uint32_t id, PolicyFacts* facts) const;
  uint64_t memory_bytes() const;

  // As the functions of EvictionPolicy and PolicyHistory.

  void known(uint32_t id, const ObjectWorth& worth, Nanos now);
  void used(uint32_t id, Nanos now);
  void reweigh(uint32_t id, float factor) { objects_[id].density *= factor; }
  void forgotten(uint32_t id);
  bool recall(ReuseStats memory, Nanos taken);
  void known_again(uint32_t id, const ObjectWorth& worth, Nanos now);
  /// Returns the objects in the order of their last use, or nothing if recall() did not succeed.
  std::vector<uint32_t> recall_over();
  std::optional<ReuseStats> remember_step(UseScan* scan) const;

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
    /// Names are hashes, so only a few objects share the first 18 bits.
    static constexpr unsigned kShift = 64 - 18;
    ReuseStats::Object* find(uint64_t name);  // null if no unused record has the name
    /// Index of the first object by name >> kShift, and the end.
    std::vector<uint32_t> begins;
    /// Sorted by name. Records of recovered objects have no uses any more.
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
};
}  // namespace terrace
