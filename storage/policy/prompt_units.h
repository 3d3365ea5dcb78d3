// The tree of the units that puts have stated (base/prompt_position.h), with the objects of each.
// A unit exists while it has an object, a put or a child. So its parts may arrive in any order, and
// a gap that is filled again connects the units on both sides. The units that were lost last
// also stay, so that their prompts' next puts are known to lie behind a gap.
//
// `id` is always the index id of an object, and `unit` the number of a unit. Thread-confined.
#pragma once
#include <array>
#include <cstdint>
#include <deque>
#include <functional>
#include <optional>
#include <span>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/chunked_array.h"
#include "base/prompt_position.h"
#include "storage/index/optional_id.h"
#include "storage/policy/learned/growing_slots.h"
#include "storage/policy/prefix_tree.h"

namespace terrace {

enum class Admission : uint8_t { undecided, admitted, refused };

/// What a unit knows of its segment. segments.h has the rules.
struct SegmentState {
  std::optional<uint8_t> device{};
  Admission admission = Admission::undecided;  // to NVMe
  bool is_open : 1 = false;                    // no request has used the unit since its put
  bool continues : 1 = false;                  // it is in the segment of its parent
  bool grows : 1 = false;                      // its request has more units, and none has come
};

/// Uses 72 bytes for each unit, and 8 for each object after the first join().
class PromptUnits {
 public:
  /// `copies` outlives this object. `lowest`: the tier from which objects leave the node.
  /// `changed`: is_needed(), is_claimed() or unreachable() may have changed for this object.
  PromptUnits(const PrefixTree& copies, Tier lowest, std::function<void(uint32_t id)> changed);
  /// Calls `listener` whenever unreachable() changes. It must not call this object.
  void on_reach(std::function<void(uint32_t id, bool unreachable)> listener) {
    on_reach_ = std::move(listener);
  }

  // Puts. All accept kNoEntry, which reserve() returns for an unknown position.

  /// The first loss of a running save, of the unit with this name or of its checkpoints.
  std::optional<Nanos> torn_since(uint64_t name);
  /// A request has missed an object of the unit with this name, and the object's put has come. That
  /// is a new save of the unit, to which losses before the request do not matter.
  void note_miss(uint64_t name, Nanos asked);
  /// Returns the unit of a new put. It exists until release(). `name`: the object's block_name().
  uint32_t reserve(const PromptPosition& position, uint64_t name, Nanos now);
  void release(uint32_t unit);
  /// Between these two calls, the unit and all before it stay on the node.
  void begin_put(uint32_t unit);
  void end_put(uint32_t unit);
  /// The units that stay for that reason.
  std::unordered_set<uint32_t> prefixes_of_puts() const;
  /// Whether the unit or a child has such a put. It is much faster than prefixes_of_puts().
  bool is_next_to_put(uint32_t unit) const;
  /// The units that stay, but that is_needed() does not know, because a gap lies before the put.
  std::vector<uint32_t> ends_before_puts() const;

  // Objects.

  /// Does nothing if the position is unknown, the object has a unit, or the unit is full.
  void join(uint32_t id, const PromptPosition& position, uint64_t bytes);
  /// Loads what join() will read for the units with these names into the CPU's cache.
  void prefetch(std::span<const uint64_t> names);
  /// The same for the object's unit, if the object exists and has one.
  void prefetch_unit_of(uint32_t id) const;
  /// As ChunkedArray::reserve().
  void reserve_memory(uint32_t objects);
  void leave(uint32_t id);
  /// The tier has got or lost its copy of the object.
  void count_copy(Tier tier, uint32_t id, bool has_it);
  /// Makes the object the first() of its unit.
  void make_first(uint32_t id);
  /// kNoEntry: the object has no unit.
  uint32_t of(uint32_t id) const {
    return id < members_.size() ? members_[id].unit.get() : kNoEntry;
  }
  bool same_unit(uint32_t id, uint32_t other) const {
    return of(id) != kNoEntry && of(id) == of(other);
  }
  /// Whether both objects are in checkpoints at the end of one prompt, as a window's blocks are.
  /// An earlier window does not count, because the next one may share its blocks.
  bool same_last_window(uint32_t id, uint32_t other) const;
  /// The objects of a unit; kNoEntry: there is no further one.
  uint32_t first(uint32_t unit) const { return units_[unit].first_member.get(); }
  uint32_t next(uint32_t id) const { return members_[id].next.get(); }
  /// Whether no prefix reaches the object, because the node has lost a part of its prompt.
  bool unreachable(uint32_t id) const { return of(id) != kNoEntry && units_[of(id)].unreachable; }
  /// Whether an engine has claimed its unit, and the claim has not expired.
  bool is_claimed(uint32_t id, Nanos now) const;

  // Units.

  /// The unit follows the one with the name `before`, if the node has that one and lacks the
  /// stated one.
  void adopt(uint32_t unit, uint64_t before);
  /// The node has evicted or refused the unit's object with this name. Accepts kNoEntry.
  void lose(uint32_t unit, uint64_t name, Nanos now);
  /// Makes the unit and those behind it reachable, if its parent is and its save has lost nothing.
  void reconnect(uint32_t unit);
  /// A request has used the unit, so a prefix reaches it, and its segment is complete.
  void use(uint32_t unit, Nanos time);
  /// An engine holds the unit, and saves it again before it drops it. So the unit may leave before
  /// those behind it, which stay reachable. Its next use or put ends the claim. So does a time
  /// without one, because the engine may have died.
  void claim(uint32_t unit) { set_claimed(unit, true); }
  /// Sets SegmentState::grows if the unit's request lacks the next unit. The puts of a prompt end
  /// in any order, so a save may have lost that unit since the request, and none will come. Only
  /// after such a loss does this call `asked` for the time of the request.
  void set_grows(uint32_t unit, bool lacks_child, const std::function<Nanos()>& asked);
  /// Whether its newest run or block, or one of its checkpoints, has an object or a put.
  bool has_child(uint32_t unit) const;
  /// Whether the unit's loss makes its parent unreachable, if that has no other child. A hybrid
  /// model cannot use the runs behind its last checkpoint.
  bool strands_parent(uint32_t unit) const;
  /// As use(), but only for last_use().
  void note_time(uint32_t unit, Nanos time);
  /// A put says that its checkpoint follows the unit `before`. The window of an answer shares
  /// blocks with that of its prompt, so the earlier window gets the same last use.
  void follow_window(uint32_t unit, uint32_t before);
  Nanos last_use(uint32_t unit) const { return units_[unit].last_use; }
  uint64_t name(uint32_t unit) const { return units_[unit].name; }
  uint32_t parent(uint32_t unit) const { return units_[unit].parent; }
  /// Accepts kNoEntry.
  PromptPosition position(uint32_t unit) const;
  /// Of all objects that have joined it since it was empty.
  uint64_t bytes(uint32_t unit) const { return uint64_t{units_[unit].sectors} * kSectorBytes; }
  bool is_checkpoint(uint32_t unit) const { return units_[unit].kind == UnitKind::checkpoint; }
  /// Whether several conversations branch behind the unit.
  bool is_shared(uint32_t unit) const;
  /// Whether at least so many runs or blocks follow it directly.
  bool has_branches(uint32_t unit, uint32_t count) const;
  /// Whether at least `count` stored and unclaimed runs or blocks follow it on one branch.
  bool has_long_branch(uint32_t unit, size_t count) const;
  /// The checkpoints among its children, the newest first.
  std::vector<uint32_t> checkpoints_at(uint32_t unit) const;
  /// Whether the unit with this name has an object or a put.
  bool has(uint64_t name);
  /// Whether a put or a child keeps the unit in this list. The children in `leaving` do not.
  bool is_needed(uint32_t unit, Tier tier, uint32_t list,
                 const std::unordered_set<uint32_t>* leaving = nullptr) const;
  /// By unit: whether it is reachable and is_needed(). `tier` is not kQuotaLists.
  std::vector<bool> inner_units(Tier tier) const;
  SegmentState& segment(uint32_t unit) { return units_[unit].segment; }
  const SegmentState& segment(uint32_t unit) const { return units_[unit].segment; }
  /// All numbers of units are below it. A free number is a unit without objects and children.
  uint32_t numbers_end() const { return units_end_; }
  Tier lowest_tier() const { return lowest_; }
  uint64_t memory_bytes() const;

 private:
  static constexpr size_t kLocalTiers = 3;
  /// A system prompt has a child for each conversation.
  static constexpr uint32_t kChildrenSeenMax = 64;
  struct alignas(64) Unit {  // one cache line
    uint64_t name = 0;
    Nanos last_use = Nanos::min();
    uint32_t chain = kNoEntry;  // the next unit of its bucket, or the next free one
    uint32_t parent = kNoEntry;
    /// The newest run or block. The checkpoints come last, so that no number of branches hides
    /// them.
    uint32_t first_child = kNoEntry;
    uint32_t next_sibling = kNoEntry;
    uint32_t previous_sibling = kNoEntry;  // of the first child: the last one
    OptionalId first_member;
    uint32_t sectors = 0;
    uint16_t members = 0;
    uint16_t reserved = 0;
    uint16_t puts = 0;
    std::array<uint16_t, kLocalTiers> copies{};
    UnitKind kind = UnitKind::none;  // none: only a child has named it
    bool unreachable : 1 = false;
    bool is_hybrid : 1 = false;         // a checkpoint has followed it, or a unit of its prompt
    bool lacks_checkpoint : 1 = false;  // the only reason why it is unreachable
    bool is_remembered : 1 = false;     // it is in lost_
    bool is_claimed : 1 = false;
    SegmentState segment;
  };
  struct Member {
    OptionalId unit;
    OptionalId next;
  };
  struct Bucket {
    uint32_t first = kNoEntry;
  };
  /// A save of a unit that has lost objects before all ranks may have put theirs.
  struct TornSave {
    Nanos since{0};
    std::vector<uint64_t> lost_names{};
  };
  uint32_t& bucket_of(uint64_t name);
  void split_bucket();
  uint32_t find(uint64_t name);
  uint32_t find_or_add(uint64_t name);
  uint32_t unit_at(const PromptPosition& position);
  bool is_vacant(uint32_t unit) const;
  size_t stored_from(uint32_t unit, size_t count_max) const;
  void free_if_unused(uint32_t unit);
  bool leads_to(uint32_t from, uint32_t to) const;
  void set_parent(uint32_t unit, uint32_t parent);
  void join_siblings(uint32_t unit);
  uint32_t leave_parent(uint32_t unit);
  void unlink_member(uint32_t id);
  bool keeps_parent(uint32_t child, Tier tier, uint32_t list) const;
  bool is_behind_gap(uint32_t unit) const;
  bool is_torn(uint32_t unit) const { return units_[unit].is_remembered && torn_.contains(unit); }
  std::vector<uint32_t> torn_units_at(uint64_t name);
  void note_put(uint32_t unit, uint64_t name, Nanos now);
  void revive_prefix(uint32_t unit);
  void remember_loss(uint32_t unit);
  bool outlives(uint32_t run, uint32_t lost) const;
  uint32_t first_reachable_child(uint32_t unit) const;
  void set_unreachable(uint32_t unit, bool unreachable);
  void set_unreachable_from(uint32_t unit, bool unreachable);
  void set_claimed(uint32_t unit, bool is_claimed);
  void change(uint32_t unit) const;

  const PrefixTree& copies_;
  const Tier lowest_;
  const std::function<void(uint32_t id)> changed_;
  std::function<void(uint32_t id, bool unreachable)> on_reach_;
  ChunkedArray<Unit, 1024> units_;
  ChunkedArray<Member> members_;  // by id
  ChunkedArray<Bucket, 1024> buckets_;
  GrowingSlots slots_{1};
  uint32_t units_end_ = 0;
  uint32_t free_ = kNoEntry;
  std::unordered_set<uint32_t> with_puts_;
  std::deque<uint32_t> lost_;                    // the oldest first
  std::unordered_map<uint32_t, TornSave> torn_;  // of units in lost_
};
}  // namespace terrace
