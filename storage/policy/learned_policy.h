// Evicts the objects first that save the least recomputation for their bytes. It learns from
// requests which objects will be used again, and when (learned/reuse_learner.h). The node, its
// guard and the simulator all run this class.
// Value = expected uses per second x seconds to recompute x importance / bytes.
//
// An object is valued by the last request that asked for it. Engines need not ask: the value of an
// object that no request asked for follows from its own uses (reuse_model.h), as with ValuePolicy.
//
// A request and the puts of its blocks may arrive in any order. The objects of one block on all
// ranks have the same value, a little below that of the block before. They are admitted to NVMe
// together, and leave together (prompt_units.h). Objects that no prefix reaches leave
// first, and those of a prompt that still grows leave last (growing_prompts.h).
//
// Only the end of a prefix may leave (prefix_tree.h). The ends of each list are in a heap by value.
// The value of an object changes with its age, in steps. The policy looks at it again after each.
// Thread-confined.
#pragma once
#include <array>
#include <utility>
#include <vector>

#include "storage/policy/end_lists.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/growing_prompts.h"
#include "storage/policy/learned/reuse_learner.h"
#include "storage/policy/prefix_tree.h"
#include "storage/policy/use_records.h"

namespace terrace {

class LearnedPolicy final : public EvictionPolicy, public PolicyLearning, public PolicyHistory {
 public:
  LearnedPolicy();
  /// For a shadow cache. It gives values, but has no tiers, requests or history. It reads what the
  /// learner of another policy expects, which outlives it.
  explicit LearnedPolicy(ReuseLearner* other) : records_(nullptr, 1), learner_(other) {}

  PolicyLearning* learning() override { return own_learner_ != nullptr ? this : nullptr; }
  void requested(const PromptUse& prompt) override;
  void refused(uint64_t name, Nanos now) override;
  void lost(uint32_t id) override { units_.lose(id); }
  void follows_lost(uint32_t id, uint64_t parent) override;
  void admitted(uint32_t id) override;
  bool unreachable(uint32_t id) const override { return units_.unreachable(id); }
  bool same_unit(uint32_t id, uint32_t other) const override;
  void on_reach(std::function<void(uint32_t, bool)> listener) override {
    on_reach_ = std::move(listener);
  }
  void trust(bool learned) override;
  ReuseLearner& learner() override { return *own_learner_; }

  PolicyHistory* history() override { return own_learner_ != nullptr ? this : nullptr; }
  bool recall(ReuseStats memory, Nanos taken) override;
  void known_again(uint32_t id, const ObjectWorth& worth, Nanos now) override;
  void recall_over() override { records_.recall_over(); }
  std::optional<ReuseStats> remember_step(UseScan* scan) const override;

  void known(uint32_t id, const ObjectWorth& worth, Nanos now) override;
  void forgotten(uint32_t id) override;
  void used(uint32_t id, Nanos now) override;
  void reweigh(uint32_t id, float factor) override;
  void set_replaced(uint32_t id, bool replaced) override;
  void follows(uint32_t id, uint32_t parent) override;
  void entered(Tier tier, uint32_t list, uint32_t id) override;
  void left(Tier tier, uint32_t id) override;
  void walk(Tier tier, uint32_t list, Nanos now,
            const std::function<Visit(uint32_t id)>& visit) const override;
  double value(uint32_t id, Nanos now) const override;
  bool worth(uint32_t id, Tier tier, double price, Nanos now) const override;
  PolicyFacts facts(uint32_t id, Nanos now) const override;
  uint64_t size(Tier tier, uint32_t list) const override;
  uint64_t memory_bytes() const override;

 private:
  struct Due {
    uint32_t time = 0;
    uint32_t id = 0;
    bool operator<(const Due& other) const {
      return time != other.time ? time < other.time : id < other.id;
    }
  };
  /// Of an object of a prompt that a client reported as a whole.
  struct InPrompt {
    uint16_t depth : 15 = 0;     // as in KnownBlock
    uint16_t fetch_due : 1 = 0;  // the request was counted as a use, so its fetch is none
  };
  /// An object that was stored before the one that it follows.
  struct Orphan {
    uint64_t parent = 0;  // names
    uint64_t name = 0;
    uint32_t id = kNoEntry;
  };
  /// Of a hot or a cold part. The hot part is the second parent of the cold one.
  struct Part {
    uint32_t cold_part = kNoEntry;  // of a hot part
    bool cold = false;
    bool needed = false;  // of a cold part: the users of its hot part load it too
  };
  struct Flags {
    bool changed : 1 = false;  // the object is in changed_
    bool replaced : 1 = false;
    bool admitted : 1 = false;  // NVMe has it or needs it
  };
  static constexpr size_t kOrphans = 4096;
  static constexpr float kStrandedScore = -2;  // below all others
  static constexpr float kHeldScore = 1e30F;   // above all others
  const EndLists& lists(Tier tier) const { return lists_[static_cast<size_t>(tier)]; }
  double rate(uint32_t id, Nanos now) const;
  double score_of(Tier tier, uint32_t id) const;
  void add_to_prompt(const PromptUse& part, Nanos asked);
  void inherit_outlook(uint32_t id, uint32_t parent);
  bool is_admitted(uint32_t id) const { return id < flags_.size() && flags_[id].admitted; }
  bool completes_admitted(uint32_t id) const;
  void reach_changed(uint32_t id);
  void tie_to_run(uint32_t checkpoint, uint32_t run);
  ReuseLearner::Facts learned_facts(uint32_t id, Nanos now);
  void remember_more();
  InPrompt in_prompt(uint32_t id) const {
    return id < in_prompt_.size() ? in_prompt_[id] : InPrompt();
  }
  void expect(uint32_t id, const ReuseLearner::Facts& its, bool fetch_due);
  void link(uint32_t id, uint64_t parent_name);
  void relink(uint32_t id, uint32_t parent);
  Part part(uint32_t id) const { return id < parts_.size() ? parts_[id] : Part(); }
  std::optional<uint32_t> hot_part_of(uint32_t id) const;
  void make_cold(uint32_t id);
  void pair(uint32_t cold, uint32_t hot);
  void unpair(uint32_t id);
  void set_needed(uint32_t cold, bool needed);
  bool replaced(uint32_t id) const { return id < flags_.size() && flags_[id].replaced; }
  bool stranded(Tier tier, uint32_t id) const;
  /// Whether the object is an end although others follow it.
  bool loose(Tier tier, uint32_t id) const;
  float density_of(uint32_t id) const;
  void change(uint32_t id);
  void change_with_relatives(uint32_t id);
  void place_changed() const;
  void place(uint32_t id) const;
  void look_again_later(uint32_t id, float score) const;
  void look_again() const;
  bool walk_ends(Tier tier, uint32_t list, const std::function<Visit(uint32_t id)>& visit,
                 std::vector<uint32_t>* risen, std::vector<uint32_t>* shown) const;
  void walk_inner(const EndLists::List& there, const std::function<Visit(uint32_t id)>& visit,
                  std::vector<uint32_t> shown) const;

  UseRecords records_;
  PrefixTree tree_;
  std::unique_ptr<ReuseLearner> own_learner_;
  ReuseLearner* learner_;             // that one, or another policy's
  ChunkedArray<InPrompt> in_prompt_;  // by id; empty while all are 0
  ChunkedArray<Part> parts_;          // by id; empty until the first cold part
  std::function<void(uint32_t, bool)> on_reach_;
  PromptUnits units_{tree_, [this](uint32_t id) { reach_changed(id); }};
  /// A walk releases the prompts that have stopped growing.
  mutable GrowingPrompts growing_{
      &units_,
      {[this](uint32_t id) { change(id); },
       [this](uint32_t checkpoint, uint32_t run) { tie_to_run(checkpoint, run); }}};
  std::vector<uint32_t> ids_;  // of the current request's names
  /// Clients that report whole prompts also copy prefixes, which arrive after their children. For
  /// other clients no orphan waits, because a block with a child is always worth a write to NVMe.
  bool gets_copies_ = false;
  std::vector<Orphan> orphans_ =
      std::vector<Orphan>(kOrphans);  // by `parent`; a later one replaces an earlier one
  uint32_t objects_ = 0;
  // The order of the objects. A walk brings it up to date.
  mutable std::array<EndLists, kTierCount> lists_;
  mutable std::vector<uint32_t> changed_;  // objects whose places may be wrong
  mutable ChunkedArray<Flags> flags_;      // by id
  mutable ScoreHeap<Due> due_;             // ends, by the time of the next look at their value
  mutable HeapPlaces due_places_;
  mutable Nanos now_{0};
  mutable size_t looks_ = 0;  // that the policy may take in the next walk
  bool trusted_ = true;
  mutable uint32_t revisited_ = 0;  // the next object of which a walk looks at the value
  mutable bool hurries_ = false;    // not all have a new place since trust()
  mutable uint32_t walks_ = 0;      // in progress: the order must not change
};
}  // namespace terrace
