// Evicts prompts from their ends, and the end with the lowest value first. The node, its guard and
// the simulator all run this class.
// Value = expected uses per second x seconds to recompute x importance / bytes.
//
// The kind of the policy says where the expected uses come from:
// - learned: from the last request that asked for the object (learned/reuse_learner.h). Without
//   such a request, as with `value`. In LRU order, from the time since its last use.
// - value: from the object's own uses (reuse_model.h). Similar objects leave in LRU order.
// - lru: from the time since its last use, and the other factors are 1.
//
// Objects in units (prompt_units.h) have the last use of their unit, and leave with it. Other
// objects only know which one they follow (prefix_tree.h). Objects that no prefix reaches leave
// first, then those that an engine has claimed.
//
// The ends of each list are in heaps. A learned value changes with the age, in steps. The policy
// looks at it again after each. Thread-confined.
#pragma once
#include <array>
#include <utility>
#include <vector>

#include "storage/index/optional_id.h"
#include "storage/policy/end_lists.h"
#include "storage/policy/eviction_policy.h"
#include "storage/policy/learned/reuse_learner.h"
#include "storage/policy/policy_kind.h"
#include "storage/policy/prefix_tree.h"
#include "storage/policy/prompt_units.h"
#include "storage/policy/requested_units.h"
#include "storage/policy/use_records.h"

namespace terrace {

class PrefixPolicy final : public EvictionPolicy, public PolicyLearning {
 public:
  /// `lowest`: as in make_policy(). `model`: as in UseRecords.
  explicit PrefixPolicy(PolicyKind kind = PolicyKind::learned, Tier lowest = Tier::dram,
                        std::unique_ptr<ReuseModel> model = nullptr);
  /// For a shadow cache. It gives values, but has no tiers, requests or history. It reads what the
  /// learner of another policy expects, which outlives it.
  explicit PrefixPolicy(ReuseLearner* other) : records_(nullptr, 1), learner_(other) {}

  PolicyLearning* learning() override { return own_learner_ != nullptr ? this : nullptr; }
  void refused(uint64_t name, Nanos now) override;
  void trust(bool learned) override;
  std::optional<double> return_chance(uint32_t id, Nanos now) const override;
  ReuseLearner& learner() override { return *own_learner_; }

  bool recall(ReuseStats memory, Nanos taken) override;
  void reserve(uint32_t objects) override;
  void known_again(uint32_t id, const ObjectWorth& worth, Nanos now) override;
  void recall_over() override;
  std::optional<ReuseStats> remember_step(UseScan* scan) const override;

  void requested(const PromptUse& prompt) override;
  PromptPosition position_of_put(uint64_t name, const PromptPosition& stated) override {
    return requested_units_.position_of_put(name, stated);
  }
  uint32_t reserve_unit(const PromptPosition& position, uint64_t name, Nanos now,
                        const QueuedRequestSearch& queued) override;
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
  double value(uint32_t id, Nanos now) const override { return value_in(lowest_, id, now); }
  double value_in(Tier tier, uint32_t id, Nanos now) const override;
  bool worth(uint32_t id, Tier tier, double price, Nanos now) const override;
  std::vector<uint32_t> admit(uint32_t id) override;
  uint32_t deciding_unit(uint32_t id) const override;
  PromptUnits& units() override { return units_; }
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
    OptionalId cold_part;  // of a hot part
    bool cold = false;
    bool needed = false;  // of a cold part: the users of its hot part load it too
  };
  struct Flags {
    bool changed : 1 = false;  // the object is in changed_
    bool replaced : 1 = false;
    bool admitted : 1 = false;          // NVMe has it or needs it; only without a unit
    bool stated : 1 = false;            // it came with its position, so its row has that too
    bool is_further_shard : 1 = false;  // the learner knows it by the first object of its unit
    bool recalled : 1 = false;          // the statistics of the last run had it
  };
  static constexpr size_t kOrphans = 4096;
  const EndLists& lists(Tier tier) const { return lists_[static_cast<size_t>(tier)]; }
  bool is_shadow() const { return learner_ != own_learner_.get(); }
  bool is_in_lru_order(Tier tier) const;
  Nanos time_of_use(Nanos now);
  Nanos last_use_of(uint32_t id) const;
  double rate(uint32_t id, Nanos now) const;
  bool is_growing(uint32_t id) const;
  EndLists::Rank rank_of(Tier tier, uint32_t id) const;
  void add(uint32_t id, const ObjectWorth& worth);
  void end_torn_saves(uint64_t unit_name, uint64_t name, const QueuedRequestSearch& queued);
  void leave_unit(uint32_t id);
  void join_new(uint32_t id, const ReuseLearner::Facts& its);
  void share_outlook(uint32_t id, const ReuseLearner::Facts& its);
  size_t note_further_shards(const PromptUse& part);
  void note_objects(const PromptUse& prompt);
  void find_objects(const PromptUse& prompt);
  bool was_used_after(uint32_t id, Nanos time) const { return records_[id].last_use > time; }
  bool note_use(uint32_t id, const PromptUse& prompt, Nanos asked);
  bool is_end(uint32_t id) const;
  void note_request(const PromptUse& prompt, size_t index, Nanos asked);
  void inherit_outlook(uint32_t id, uint32_t parent);
  bool is_admitted(uint32_t id) const;
  bool is_needed(Tier tier, uint32_t id) const;
  void share_recalled_uses();
  bool is_implied(uint32_t id) const;
  ReuseLearner::Facts learned_facts(uint32_t id, Nanos now);
  InPrompt in_prompt(uint32_t id) const {
    return id < in_prompt_.size() ? in_prompt_[id] : InPrompt();
  }
  void expect(uint32_t id, const ReuseLearner::Facts& its, bool fetch_due);
  void link(uint32_t id, uint64_t parent_name, uint32_t neighbour = kNoEntry);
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
  void limit_changed();
  void place_changed() const;
  void place(uint32_t id) const;
  void look_again_later(uint32_t id, float score) const;
  void look_again() const;

  const PolicyKind kind_ = PolicyKind::learned;
  const Tier lowest_ = Tier::dram;
  UseRecords records_;
  PrefixTree tree_;
  std::unique_ptr<ReuseLearner> own_learner_;
  ReuseLearner* learner_;             // that one, or another policy's; null: it does not learn
  ChunkedArray<InPrompt> in_prompt_;  // by id; empty while all are 0
  ChunkedArray<Part> parts_;          // by id; empty until the first cold part
  PromptUnits units_{tree_, lowest_, [this](uint32_t id) { change(id); }};
  RequestedUnits requested_units_{&units_};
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
  Nanos newest_use_ = Nanos::min();
  bool trusted_ = true;
  bool is_recovering_ = false;      // recall_over() will place all objects
  mutable uint32_t revisited_ = 0;  // the next object of which a walk looks at the value
  mutable bool hurries_ = false;    // not all have a new place since trust()
  mutable uint32_t walks_ = 0;      // in progress: the order must not change
};
}  // namespace terrace
