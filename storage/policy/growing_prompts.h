// The prompts whose objects are still arriving. Their request says which objects form a unit
// (prompt_units.h), and the ranks put them later, in any order. Eviction holds such a prompt, so
// that its next run does not arrive behind a gap. Times are of one clock that never goes back.
// Thread-confined.
#pragma once
#include <cstdint>
#include <deque>
#include <functional>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "storage/policy/learned/prompt_use.h"
#include "storage/policy/prompt_units.h"

namespace terrace {

class GrowingPrompts {
 public:
  /// A prompt has stopped growing when none of its objects has arrived for so long.
  static constexpr Nanos kSilence = seconds(10);
  /// In place of an id: the object has arrived and is gone again.
  static constexpr uint32_t kLost = kNoEntry - 1;

  struct Events {
    std::function<void(uint32_t id)> changed;  // held() of the object may have changed
    /// A prompt that resumes at this checkpoint needs the run too.
    std::function<void(uint32_t checkpoint, uint32_t run)> needs;
  };
  /// `units` outlives this object.
  GrowingPrompts(PromptUnits* units, Events events) : units_(units), events_(std::move(events)) {}

  /// Takes each part of a whole prompt, the first part first. `ids`: the object of each name, or
  /// kNoEntry if the store lacks it. `any_order`: its blocks do not need those before them.
  void requested(const PromptUse& part, std::span<const uint32_t> ids, bool any_order, Nanos now);
  void stored(uint64_t name, uint32_t id, Nanos now);
  /// The store has refused the object.
  void refused(uint64_t name);
  /// Releases the prompts that have stopped growing. Their objects behind a gap are unreachable.
  void pass_time(Nanos now);
  bool held(uint32_t id) const;
  /// Call it before PromptUnits::remove().
  void forgotten(uint32_t id);
  uint64_t memory_bytes() const;

 private:
  /// Of all prompts together. At this limit the oldest prompts end early.
  static constexpr size_t kSlotsMax = size_t{1} << 18;
  using Role = PromptUnits::Role;
  struct Unit {
    uint32_t member = kNoEntry;   // any of its objects that has arrived
    uint32_t run = 0;             // the last run that it needs; a run needs itself
    uint32_t missing = 0;         // objects that have not arrived
    uint32_t partner = kNoEntry;  // a checkpoint, and the run or block that ends where it does
    uint16_t life = 0;            // of `member`
    bool checkpoint = false;
    bool lost = false;      // one of its objects will not arrive
    bool given_up = false;  // it is unreachable only because an earlier object is late
  };
  struct Prompt {
    std::vector<Unit> units;  // its runs in order, then tails and checkpoints
    std::vector<uint64_t> awaited;
    uint32_t runs = 0;
    uint32_t run_tokens = 0;
    uint32_t usable = 0;   // runs that some node had
    uint32_t missing = 0;  // objects of runs that have not arrived
    Nanos asked{0};
    Nanos grown{0};
    bool held = false;
    bool hybrid = false;
    bool any_order = false;
    bool has_loss = false;  // that it was asked with
    bool is_late = false;   // it has units that were given up
  };
  struct Slot {
    uint32_t prompt = 0;
    uint32_t unit = 0;
    bool arrived = false;  // another request with the same prefix may put it once more
  };
  void begin(const PromptUse& first, Nanos now);
  uint32_t unit_of(Prompt* prompt, const PromptUse& part, size_t index);
  void await(uint64_t name, Slot slot, Prompt* prompt);
  void arrive(Prompt* prompt, uint32_t unit);
  void add_member(uint32_t number, Prompt* prompt, uint32_t unit, uint32_t id);
  static Role role_of(const Prompt& prompt, uint32_t unit);
  void make_hybrid(Prompt* prompt);
  bool alive(const Unit& unit) const;
  bool broken(const Unit& unit) const;
  void set_held(Prompt* prompt, bool held);
  void judge(Prompt* prompt, bool ended);
  void resume(Prompt* prompt);
  void end(uint32_t number);

  PromptUnits* const units_;
  const Events events_;
  std::unordered_map<uint32_t, Prompt> prompts_;   // by number
  std::unordered_map<uint64_t, Slot> awaited_;     // by name
  std::deque<std::pair<Nanos, uint32_t>> checks_;  // one for each prompt, the earliest first
  ChunkedArray<Slot, 4096> slot_of_;  // by id: in the last prompt with it; prompt 0: none
  std::unordered_map<uint64_t, uint32_t> others_;  // the current prompt's units that are no runs
  uint32_t current_ = 0;                           // whose parts arrive; 0: none
  uint32_t last_number_ = 0;
  size_t slots_ = 0;  // units and awaited names
};
}  // namespace terrace
