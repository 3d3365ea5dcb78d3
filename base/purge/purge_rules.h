// What the purges that one node knows mean for its objects. No I/O, no clock. Thread-confined.
//
// No rule compares the clocks of two machines. An object on the node is older than a purge if its
// generation is not above the last one that the node had given out when it learned of the purge. A
// copy on its way to another node, or in the shared tier, has a stamp: the number of the tenant's
// newest purge that its source had carried out. It is older than the purges with higher numbers.
#pragma once
#include <array>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/purge/purge_log.h"

namespace terrace {

/// What a purge can select an object by.
struct PurgeTags {
  std::string_view tenant;
  std::string_view ns;
  std::string_view blocks_ns{};  // if `ns` has runs: the namespace of their single blocks
  std::string_view session{};
  uint64_t salt_tag = 0;
  bool pinned = false;
};

/// The steps of a purge on a node, in their order. The numbers are part of the wire format.
enum class PurgeStage : uint8_t { erasing = 0, shared_tier = 1, overwriting = 2, done = 3 };

struct PurgeProgress {
  PurgeStage stage = PurgeStage::erasing;
  uint64_t generation = 0;   // the last one that the purge selects
  uint64_t log_version = 0;  // the first one that had the purge
  /// The node may have given out a stamp of this number before it knew the purge. So the command
  /// must repeat the purge with a higher number.
  bool overtaken = false;
  /// The node's disks need nothing more, because an earlier run has finished it.
  bool only_erases = false;
  /// It is in no log, and stands for dropped purges that the node has missed.
  bool stands_in = false;
  uint64_t objects = 0;
  uint64_t bytes = 0;
  uint64_t pinned = 0;  // objects that stay
  uint64_t shared_objects = 0;
  uint64_t overwritten_bytes = 0;
  /// A folder of the shared tier that has no record of its tenant, and may have selected copies.
  std::string unowned_folder{};
  Status failure{};  // of the latest attempt at its stage
};

/// Finds the purges that select an object, in a time that hardly depends on their number.
class PurgeIndex {
 public:
  /// `generation`: as in PurgeProgress. A purge that `stands_in` forbids no copies.
  void add(const Purge& purge, uint64_t generation = 0, bool stands_in = false);
  /// For a purge that the log has dropped, after all purges of its tenant with lower numbers.
  void remove(const Purge& purge);
  /// A purge that erases this object of the node. Null: none does. Valid until the next change.
  const Purge* erases(const PurgeTags& object, uint64_t generation) const;
  /// The same for a purge that forbids this copy.
  const Purge* forbidding(const PurgeTags& object, uint64_t stamp) const;
  bool forbids(const PurgeTags& object, uint64_t stamp) const {
    return forbidding(object, stamp) != nullptr;
  }

 private:
  /// Of all purges with one selection.
  struct Mark {
    uint64_t number = 0;
    uint64_t generation = 0;
    Purge latest;  // the one with that generation
  };
  struct Marks {
    Mark all, unpinned;
    std::map<std::string, Mark, std::less<>> sessions;
    std::map<uint64_t, Mark> salts;
  };
  using Namespaces = std::map<std::string, Marks, std::less<>>;  // "": all of the tenant

  template <class Holds>
  const Mark* find(const PurgeTags& object, const Holds& holds) const;

  std::map<std::string, Namespaces, std::less<>> tenants_;
};

class PurgeRules {
 public:
  /// Adds the new purges in the stage erasing, and returns whether there were any.
  /// `last_generation`: of the node's objects. `stamp_given`: the highest stamp that the node has
  /// given out beyond those of stamp(). The time grows with the size of `news` alone.
  bool learn(const PurgeLog& news, uint64_t last_generation, uint64_t stamp_given = 0);

  const PurgeLog& log() const { return log_; }
  /// How often learn() has changed the log.
  uint64_t log_version() const { return log_version_; }
  const PurgeIndex* index() const { return &index_; }
  /// For the copies of a tenant's objects that leave the node now.
  uint64_t stamp(const std::string& tenant) const;
  /// Whether the node still has objects to erase.
  bool erasing() const { return !waiting_[0].empty(); }

  /// Sorted. `stage` is not done.
  std::vector<Purge> in_stage(PurgeStage stage) const;
  /// The purges that are not done.
  size_t pending() const { return waiting_[0].size() + waiting_[1].size() + waiting_[2].size(); }
  /// Moves those of these purges that the node still knows to their next stage.
  void advance(const std::vector<Purge>& purges);
  /// Null: the node does not know the purge. Only advance() changes the stage.
  PurgeProgress* progress(const Purge& purge);

  /// For the next run. docs/reference/formats.md has the format.
  std::string encode() const;
  /// All purges begin with erasing again, because a crash may have undone erasures.
  /// kInvalidArgument: the bytes are not from encode().
  static StatusOr<PurgeRules> decode(std::string_view bytes, uint64_t last_generation);

 private:
  void stand_in_for_missed(uint64_t last_generation);
  void begin(const Purge& purge, const PurgeProgress& progress);
  void forget(const Purge& purge);

  PurgeLog log_;
  uint64_t log_version_ = 0;
  std::map<Purge, PurgeProgress> progress_;
  std::array<std::set<Purge>, 3> waiting_;  // by stage
  PurgeLog::Numbers stamps_;
  PurgeIndex index_;
};
}  // namespace terrace
