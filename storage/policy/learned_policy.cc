#include "storage/policy/learned_policy.h"

#include <algorithm>
#include <cmath>
#include <queue>
#include <unordered_set>
#include <utility>

#include "storage/policy/lru_policy.h"

namespace terrace {
namespace {

constexpr double kDuePerSecond = 16;   // the unit of due_
constexpr double kAgeStep = 1.19;      // between two looks, as between the bins of GapTable
constexpr size_t kLooksPerUse = 4;     // values that are brought up to date later, on average
constexpr size_t kLooksMax = 4096;     // in one walk
constexpr size_t kRevisitStep = 1024;  // objects that a walk places after trust()
constexpr size_t kRefreshStep = 4;     // ... and always, in turn
constexpr size_t kChangedMax = 1024;   // objects that wait for their places
/// A copy on NVMe costs a write, and wears the device. So an object must be worth that much more
/// than the one that leaves for it.
constexpr double kWriteWorth = 1.4;
/// Of a replaced checkpoint. Only a conversation that branches asks for it again.
constexpr double kReplacedWorth = 1.0 / 16;
constexpr uint32_t kRefusedObject = KnownBlock::kNoObject - 1;
constexpr uint32_t kObjectsPerBlock = 2;          // that the learner remembers
constexpr double kRounding = 1e-6;                // of a score in a heap
constexpr double kDepthDiscount = 4 * kRounding;  // of the value, for each block before an object
constexpr double kFetchDueSeconds = 60;           // from a request until its fetch
constexpr size_t kRisenMax = 1024;                // objects in one walk
constexpr uint32_t kRestStep = 4096;              // needed objects that are sorted together

double seconds_of(Nanos time) {
  return std::chrono::duration<double>(time).count();
}
}  // namespace

LearnedPolicy::LearnedPolicy()
    : records_(nullptr),
      own_learner_(std::make_unique<ReuseLearner>()),
      learner_(own_learner_.get()) {}

/// The learner of another policy links objects by that policy's ids, so its links are left out.
ReuseLearner::Facts LearnedPolicy::learned_facts(uint32_t id, Nanos now) {
  if (own_learner_ != nullptr) return learner_->stored(records_[id].name, id, seconds_of(now));
  const ReuseLearner::Facts its = learner_->facts(records_[id].name, 0);
  return {.outlook = its.outlook, .depth = its.depth};
}

double LearnedPolicy::rate(uint32_t id, Nanos now) const {
  const UseRecords::Object& object = records_[id];
  if (!object.outlook.known()) return records_.rate(id, now);
  const double age_s = seconds_of(now - object.last_use);
  // Of objects without expected uses, the older one has the lower rate.
  return learner_->rate(object.outlook, age_s) + 1e-9 / (1 + age_s);
}

double LearnedPolicy::value(uint32_t id, Nanos now) const {
  if (unreachable(id)) return 0;
  const double share = replaced(id) ? kReplacedWorth : 1;
  if (!trusted_) return share * lru_value(records_[id].last_use, now);
  return share * rate(id, now) * density_of(id) * (1 - kDepthDiscount * in_prompt(id).depth);
}

/// Later walks find new places for the objects, some at a time.
void LearnedPolicy::trust(bool learned) {
  if (std::exchange(trusted_, learned) == learned) return;
  revisited_ = 0;
  hurries_ = true;
}

/// The end with the lowest score leaves first. In LRU order scores are below 0 and do not change
/// with time. So after trust(true) the ends that have no new place yet leave first, the oldest
/// first.
double LearnedPolicy::score_of(Tier tier, uint32_t id) const {
  if (unreachable(id) || stranded(tier, id)) return kStrandedScore;
  if (growing_.held(id) && !replaced(id)) return kHeldScore;
  if (trusted_) return value(id, now_);
  return replaced(id) ? -1 : -1 / (1 + seconds_of(records_[id].last_use));
}

void LearnedPolicy::known(uint32_t id, const ObjectWorth& worth, Nanos now) {
  now_ = std::max(now_, now);
  looks_ += kLooksPerUse;
  records_.known(id, worth, now);
  tree_.add(id);
  remember_more();
  const ReuseLearner::Facts its = learned_facts(id, now);
  expect(id, its, false);
  growing_.stored(worth.name, id, now_);
  if (is_admitted(units_.next(id))) admitted(id);
  link(id, its.before);
  const Orphan& child = orphans_[worth.name % kOrphans];
  if (child.parent == worth.name && records_.is(child.id, child.name)) follows(child.id, id);
}

void LearnedPolicy::requested(const PromptUse& prompt) {
  learner_->learn(prompt);
  gets_copies_ |= prompt.whole;
  if (!prompt.whole && seconds_of(now_) <= prompt.time_s) return;  // nothing has overtaken it
  const auto asked = std::chrono::round<Nanos>(std::chrono::duration<double>(prompt.time_s));
  now_ = std::max(now_, asked);
  if (prompt.whole) add_to_prompt(prompt, asked);
  for (const uint64_t name : prompt.names) {
    const ReuseLearner::Facts its = learner_->facts(name, prompt.time_s);
    const uint32_t id = its.object;
    if (!records_.is(id, name)) continue;
    const bool overtook = records_[id].last_use > asked;
    if (!overtook && !prompt.whole) continue;
    const bool uses = !overtook && !prompt.optional;
    if (uses) records_.used(id, asked);
    expect(id, its, uses);
    link(id, its.before);
    if (prompt.cold) set_needed(id, !prompt.optional);
    change(id);
  }
}

void LearnedPolicy::add_to_prompt(const PromptUse& part, Nanos asked) {
  if (part.names.empty()) return;
  growing_.pass_time(now_);
  bool has_documents = false;  // that have stood in another order
  ids_.clear();
  for (const uint64_t name : part.names) {
    const ReuseLearner::Facts facts = learner_->facts(name, 0);
    // A busy node learns of a request after its puts, and may have evicted some of them.
    const uint32_t absent = records_.removed_since(name, asked) ? GrowingPrompts::kLost : kNoEntry;
    ids_.push_back(records_.is(facts.object, name) ? facts.object : absent);
    has_documents |= facts.moved;
  }
  growing_.requested(part, ids_, has_documents, now_);
}

void LearnedPolicy::refused(uint64_t name, Nanos now) {
  if (!records_.is(learner_->facts(name, 0).object, name))
    learner_->stored(name, kRefusedObject, seconds_of(now));
  growing_.refused(name);
}

/// Only clients that report whole prompts are known to put a parent before its children.
void LearnedPolicy::follows_lost(uint32_t id, uint64_t parent) {
  if (learner_->facts(parent, 0).depth > 0) units_.follows_lost(id);
}

void LearnedPolicy::admitted(uint32_t id) {
  if (is_admitted(id)) return;
  std::vector<uint32_t> needed{id};
  while (!needed.empty()) {
    const uint32_t next = needed.back();
    needed.pop_back();
    if (next == kNoEntry || is_admitted(next)) continue;
    units_.each_member(next, [&](uint32_t member) {
      flags_.grow_to(member + 1);
      flags_[member].admitted = true;
      if (units_.role(member) == PromptUnits::Role::checkpoint)
        needed.push_back(units_.partner(member));
      for (const uint32_t parent : tree_.parents_of(member)) {
        if (parent != kNoEntry && !is_admitted(parent) && !replaced(parent))
          needed.push_back(parent);
      }
    });
  }
}

/// The runs of a hybrid model are of no use without their checkpoint, and the tail before it.
bool LearnedPolicy::completes_admitted(uint32_t id) const {
  if (units_.role(id) == PromptUnits::Role::hybrid_tail) return is_admitted(tree_.parent_of(id));
  if (units_.role(id) != PromptUnits::Role::checkpoint || replaced(id)) return false;
  bool completes = false;
  units_.each_member(
      id, [&](uint32_t member) { completes |= is_admitted(tree_.second_parent_of(member)); });
  return completes;
}

bool LearnedPolicy::same_unit(uint32_t id, uint32_t other) const {
  bool same = false;
  units_.each_member(other, [&](uint32_t member) { same |= member == id; });
  return same;
}

void LearnedPolicy::reach_changed(uint32_t id) {
  change(id);
  if (on_reach_) on_reach_(id, unreachable(id));
}

void LearnedPolicy::tie_to_run(uint32_t checkpoint, uint32_t run) {
  const uint32_t before = tree_.second_parent_of(checkpoint);
  if (before == run || part(checkpoint).cold) return;
  tree_.follow_too(checkpoint, run);
  if (before != kNoEntry) change(before);
  change(run);
  if (is_admitted(checkpoint)) admitted(run);
}

/// No request names the objects of an answer before the next turn. They return when their prompt
/// does. Their puts may have ended in any order.
void LearnedPolicy::inherit_outlook(uint32_t id, uint32_t parent) {
  while (id != kNoEntry && units_.role(parent) != PromptUnits::Role::none &&
         records_[parent].outlook.known() && !records_[id].outlook.known()) {
    units_.follows(id, parent);
    const auto depth = std::min<uint32_t>(in_prompt(parent).depth + 1U, KnownBlock::kDepthMax);
    expect(id, {.outlook = records_[parent].outlook, .depth = static_cast<uint16_t>(depth)}, false);
    change(id);
    parent = std::exchange(id, units_.child(id));
  }
}

void LearnedPolicy::expect(uint32_t id, const ReuseLearner::Facts& its, bool fetch_due) {
  records_.set_outlook(id, its.outlook);
  if (its.moved) relink(id, kNoEntry);
  if (its.depth == 0 && !fetch_due && id >= in_prompt_.size()) return;
  in_prompt_.grow_to(id + 1);
  in_prompt_[id].depth = its.depth & KnownBlock::kDepthMax;
  in_prompt_[id].fetch_due = fetch_due ? 1 : 0;
}

/// Engines may never say that the blocks of a prompt belong together, so its request tells.
void LearnedPolicy::link(uint32_t id, uint64_t parent_name) {
  if (parent_name == 0) return;
  const uint32_t parent = learner_->facts(parent_name, 0).object;
  if (records_.is(parent, parent_name)) return follows(id, parent);
  if (parent_name == other_part_name(records_[id].name)) make_cold(id);
  if (gets_copies_) orphans_[parent_name % kOrphans] = {parent_name, records_[id].name, id};
}

/// Counts a new object. The learner's memory grows with the number of objects.
void LearnedPolicy::remember_more() {
  ++objects_;
  if (own_learner_ != nullptr && objects_ > kObjectsPerBlock * learner_->size()) learner_->grow();
}

void LearnedPolicy::forgotten(uint32_t id) {
  if (replaced(id)) flags_[id].replaced = false;
  if (is_admitted(id)) flags_[id].admitted = false;
  growing_.forgotten(id);
  units_.remove(id);
  unpair(id);
  records_.forgotten(id);
  tree_.remove(id);
  --objects_;
}

void LearnedPolicy::used(uint32_t id, Nanos now) {
  now_ = std::max(now_, now);
  looks_ += kLooksPerUse;
  const bool announced =
      in_prompt(id).fetch_due == 1 && seconds_of(now - records_[id].last_use) < kFetchDueSeconds;
  // A shadow cache holds only objects that the learner rates, so it needs no gaps of its own.
  if (announced || own_learner_ == nullptr) {
    records_.still_used(id, now);
  } else {
    records_.used(id, now);
  }
  expect(id, learned_facts(id, now), false);
  if (!units_.named(id)) units_.make_reachable(id);
  change(id);
}

void LearnedPolicy::reweigh(uint32_t id, float factor) {
  records_.reweigh(id, factor);
  change(id);
}

void LearnedPolicy::set_replaced(uint32_t id, bool replaced) {
  flags_.grow_to(id + 1);
  flags_[id].replaced = replaced;
  change(id);
}

void LearnedPolicy::follows(uint32_t id, uint32_t parent) {
  if (parent == kNoEntry) return relink(id, parent);
  // A document needs none of the blocks that happen to stand before it.
  if (PopularityModel::rates(records_[id].outlook) && learner_->facts(records_[id].name, 0).moved)
    return relink(id, kNoEntry);
  if (records_[parent].name == other_part_name(records_[id].name)) return pair(id, parent);
  if (part(id).cold || part(parent).cold) return;
  relink(id, parent);
  if (tree_.parent_of(id) != parent) return;  // it would have closed a cycle
  units_.follows(id, parent);
  inherit_outlook(id, parent);
  if (is_admitted(id) && !replaced(parent)) admitted(parent);
}

void LearnedPolicy::relink(uint32_t id, uint32_t parent) {
  const uint32_t before = tree_.parent_of(id);
  if (!tree_.follow(id, parent)) return;
  if (before != kNoEntry) change(before);
  if (parent != kNoEntry) change(parent);
}

void LearnedPolicy::entered(Tier tier, uint32_t list, uint32_t id) {
  tree_.enter(tier, list, id);
  lists_[static_cast<size_t>(tier)].enter(list, id);
  if (tier == Tier::nvme) admitted(id);
  change_with_relatives(id);
}

void LearnedPolicy::left(Tier tier, uint32_t id) {
  if (!tree_.has(tier, id)) return;
  lists_[static_cast<size_t>(tier)].leave(tree_.list_of(tier, id), id);
  tree_.leave(tier, id);
  change_with_relatives(id);
}

// The order of the objects.

/// The object's places in the lists may be wrong now. They are corrected later, because a request
/// changes each of its objects several times.
void LearnedPolicy::change(uint32_t id) {
  if (own_learner_ == nullptr) return;
  flags_.grow_to(id + 1);
  if (flags_[id].changed) return;
  flags_[id].changed = true;
  changed_.push_back(id);
  if (changed_.size() >= kChangedMax && walks_ == 0) place_changed();
}

void LearnedPolicy::place_changed() const {
  for (const uint32_t id : changed_) {
    flags_[id].changed = false;
    place(id);
  }
  changed_.clear();
}

bool LearnedPolicy::loose(Tier tier, uint32_t id) const {
  if (replaced(id) || unreachable(id) || stranded(tier, id)) return true;
  if (tier != kQuotaLists || units_.role(id) == PromptUnits::Role::none) return false;
  // Tails and checkpoints have namespaces of their own, so the quota of the runs cannot take them.
  const uint32_t child = units_.child(id);
  return child == kNoEntry || !tree_.has(tier, child) ||
         tree_.list_of(tier, child) != tree_.list_of(tier, id);
}

/// Puts each copy of the object where it belongs now.
void LearnedPolicy::place(uint32_t id) const {
  float highest = -1;
  for (size_t i = 0; i < kTierCount; ++i) {
    const Tier tier{static_cast<uint8_t>(i)};
    if (!tree_.has(tier, id)) continue;
    if (tree_.children(tier, id) > 0 && !loose(tier, id)) {
      lists_[i].put_inner(tree_.list_of(tier, id), id);
      continue;
    }
    const auto score = static_cast<float>(score_of(tier, id));
    highest = std::max(highest, score);
    lists_[i].put_end(tree_.list_of(tier, id), {score, id, records_[id].last_use});
  }
  look_again_later(id, highest);
}

/// `score`: of an end; below 0: its place does not change with time, or the object is none.
void LearnedPolicy::look_again_later(uint32_t id, float score) const {
  due_places_.grow_to(id + 1);
  uint32_t& place = due_places_[id];
  const UseRecords::Object& object = records_[id];
  const double age_s = seconds_of(now_ - object.last_use);
  const size_t bin = GapTable::bin_of(age_s) + 1;
  const bool beyond = bin >= GapTable::kBins;  // only the values of documents still fall there
  if (score < 0 || (beyond && !PopularityModel::rates(object.outlook))) {
    if (place != 0) due_.remove(place - 1, &due_places_);
    return;
  }
  // Later than now, whatever is lost in rounding.
  const double due_age_s = beyond ? kAgeStep * age_s : GapTable::edge(bin);
  const double due_s = std::max(seconds_of(object.last_use) + due_age_s, seconds_of(now_));
  const auto due = static_cast<uint32_t>(due_s * kDuePerSecond) + 1;
  if (place != 0) {
    due_.change(place - 1, {due, id}, &due_places_);
  } else {
    due_.add({due, id}, &due_places_);
  }
}

/// Looks at the ends whose values may have changed since. After a long pause, later walks do the
/// rest.
void LearnedPolicy::look_again() const {
  const auto now = static_cast<uint32_t>(seconds_of(now_) * kDuePerSecond);
  looks_ = std::min(looks_ + kLooksPerUse, kLooksMax);
  for (; looks_ > 0 && due_.size() > 0 && due_[0].time <= now; --looks_) {
    place(due_[0].id);
  }
  // What was learned since may have changed the values of all objects.
  for (size_t left = hurries_ ? kRevisitStep : kRefreshStep; left > 0; --left) {
    if (revisited_ >= records_.ids_end()) {
      revisited_ = 0;
      hurries_ = false;
      break;
    }
    place(revisited_++);
  }
}

void LearnedPolicy::walk(Tier tier, uint32_t list, Nanos now,
                         const std::function<Visit(uint32_t id)>& visit) const {
  if (walks_ == 0) {
    now_ = std::max(now_, now);
    growing_.pass_time(now_);
    place_changed();
    look_again();
  }
  const EndLists::List* const there = lists(tier).find(list);
  if (there == nullptr) return;
  std::vector<uint32_t> risen;
  std::vector<uint32_t> shown;
  ++walks_;
  if (walk_ends(tier, list, visit, &risen, &shown)) walk_inner(*there, visit, std::move(shown));
  if (--walks_ > 0) return;
  for (const uint32_t id : risen) place(id);
}

/// Visits the ends by score, and each object that becomes an end because those after it were taken.
/// The rest of a unit comes directly after its first object that was taken.
/// False: the visitor ended the walk. `risen`: ends that are worth more than the heap says, because
/// the learner has learned since; at most kRisenMax. `shown`: the other visited objects.
bool LearnedPolicy::walk_ends(Tier tier, uint32_t list,
                              const std::function<Visit(uint32_t id)>& visit,
                              std::vector<uint32_t>* risen, std::vector<uint32_t>* shown) const {
  constexpr uint32_t kExact = ~uint32_t{0};
  struct Next {
    double score;
    Nanos last_use;
    uint32_t id;
    uint32_t at;  // place in the heap of ends; kExact: none, `score` is exact
    bool operator<(const Next& other) const {  // the reverse of EndLists::End: the first is on top
      if (score != other.score) return score > other.score;
      return last_use != other.last_use ? last_use > other.last_use : id > other.id;
    }
  };
  const ScoreHeap<EndLists::End>& ends = lists(tier).find(list)->ends;
  std::priority_queue<Next> next;
  const auto push = [&](uint32_t at) {
    if (at < ends.size()) next.push({ends[at].score, ends[at].last_use, ends[at].id, at});
  };
  push(0);
  PlannedLeaves planned(tree_, tier, list);
  std::unordered_set<uint32_t> in_units;  // visited objects that have other shards
  const auto offer = [&](uint32_t id) {
    const Visit answer = visit(id);
    if (answer != Visit::taken) return answer;
    for (const uint32_t parent : {planned.take(id), planned.take_too(id)}) {
      if (parent == kNoEntry || lists(tier).is_end(parent)) continue;
      shown->push_back(parent);
      next.push({score_of(tier, parent), records_[parent].last_use, parent, kExact});
    }
    return answer;
  };
  while (!next.empty()) {
    const Next its = next.top();
    next.pop();
    if (its.at != kExact) {
      push(2 * its.at + 1);
      push(2 * its.at + 2);
      const double exact = score_of(tier, its.id);
      if (exact > its.score + std::abs(its.score) * kRounding && risen->size() < kRisenMax) {
        risen->push_back(its.id);
        next.push({exact, its.last_use, its.id, kExact});
        continue;
      }
    }
    if (units_.next(its.id) != its.id && !in_units.insert(its.id).second) continue;
    const Visit answer = offer(its.id);
    if (answer == Visit::stop) return false;
    if (answer == Visit::passed) continue;
    for (uint32_t id = units_.next(its.id); id != its.id; id = units_.next(id)) {
      if (!tree_.has(tier, id) || tree_.list_of(tier, id) != list || !in_units.insert(id).second)
        continue;
      shown->push_back(id);
      if (offer(id) == Visit::stop) return false;
    }
  }
  return true;
}

/// Visits the objects that are needed by others which are in use, the least recently used first.
void LearnedPolicy::walk_inner(const EndLists::List& there,
                               const std::function<Visit(uint32_t id)>& visit,
                               std::vector<uint32_t> shown) const {
  std::sort(shown.begin(), shown.end());
  std::vector<std::pair<Nanos, uint32_t>> some;
  for (uint32_t at = 0; at < there.inner_size;) {
    some.clear();
    for (; at < there.inner_size && some.size() < kRestStep; ++at) {
      const uint32_t id = there.inner[at];
      if (!std::binary_search(shown.begin(), shown.end(), id))
        some.emplace_back(records_[id].last_use, id);
    }
    std::sort(some.begin(), some.end());
    for (const auto& [last_use, id] : some) {
      if (visit(id) == Visit::stop) return;
    }
  }
}

bool LearnedPolicy::worth(uint32_t id, Tier tier, double price, Nanos now) const {
  if (stranded(tier, id)) {
    const std::optional<uint32_t> hot = hot_part_of(id);
    if (!hot || !worth(*hot, tier, price, now)) return false;
  }
  if (price == 0) return true;
  if (unreachable(id)) return false;
  // On NVMe a child that is only in DRAM does not count, because it may not be worth a write.
  const bool needed =
      tier == Tier::nvme ? is_admitted(id) || completes_admitted(id) : tree_.children(tier, id) > 0;
  if (!trusted_ || needed) return true;
  return value(id, now) > price * (tier == Tier::nvme ? kWriteWorth : 1);
}

PolicyFacts LearnedPolicy::facts(uint32_t id, Nanos now) const {
  PolicyFacts facts;
  records_.describe(id, &facts);
  tree_.describe(id, &facts);
  if (part(id).cold) facts.parent = hot_part_of(id);
  facts.density = density_of(id);
  facts.uses_per_s = rate(id, now);
  return facts;
}

uint64_t LearnedPolicy::size(Tier tier, uint32_t list) const {
  const EndLists::List* const there = lists(tier).find(list);
  return there == nullptr ? 0 : there->size;
}

uint64_t LearnedPolicy::memory_bytes() const {
  uint64_t bytes = records_.memory_bytes() + tree_.memory_bytes() + due_.memory_bytes() +
                   due_places_.memory_bytes() + flags_.memory_bytes() + in_prompt_.memory_bytes() +
                   parts_.memory_bytes() + units_.memory_bytes() + growing_.memory_bytes() +
                   kOrphans * sizeof(Orphan);
  for (const EndLists& each : lists_) bytes += each.memory_bytes();
  return bytes + (own_learner_ != nullptr ? own_learner_->memory_bytes() : 0);
}

// Over a restart.

bool LearnedPolicy::recall(ReuseStats memory, Nanos taken) {
  const std::optional<LearnedParameters> learned = std::exchange(memory.learned, {});
  const LearnedParameters before = learner_->parameters();
  if (learned && !learner_->adopt(*learned)) return false;
  std::vector<ReuseStats::Object> objects = memory.objects;
  std::sort(objects.begin(), objects.end(),
            [](const auto& a, const auto& b) { return a.age_ms > b.age_ms; });
  if (!records_.recall(std::move(memory), taken)) {
    learner_->adopt(before);
    return false;
  }
  for (const ReuseStats::Object& object : objects) {
    if (object.history.uses == 0) continue;
    learner_->recall(object.name, seconds_of(taken - milliseconds(object.age_ms)),
                     object.history.uses, object.history.last_gap_s());
  }
  return true;
}

void LearnedPolicy::known_again(uint32_t id, const ObjectWorth& worth, Nanos now) {
  now_ = std::max(now_, now);
  records_.known_again(id, worth, now);
  if (id < in_prompt_.size()) in_prompt_[id] = {};
  tree_.add(id);
  remember_more();
}

std::optional<ReuseStats> LearnedPolicy::remember_step(UseScan* scan) const {
  std::optional<ReuseStats> memory = records_.remember_step(scan);
  if (memory) memory->learned = learner_->parameters();
  return memory;
}

// Chunks that are stored as a hot and a cold part.
//
// A cold part follows its hot part. If engines load both, a prefix ends at its first missing cold
// part. So such a cold part also follows that of the block before, and has its hot part's value per
// byte. The prompt then loses whole blocks, from its end.

std::optional<uint32_t> LearnedPolicy::hot_part_of(uint32_t id) const {
  const uint32_t hot = tree_.second_parent_of(id);
  return hot == kNoEntry ? std::nullopt : std::optional(hot);
}

/// A cold part whose hot part is not known. It stays stranded until pair().
void LearnedPolicy::make_cold(uint32_t id) {
  if (part(id).cold) return;
  unpair(id);
  parts_.grow_to(id + 1);
  parts_[id].cold = true;
  change(id);
}

void LearnedPolicy::pair(uint32_t cold, uint32_t hot) {
  if (part(hot).cold_part == cold) return set_needed(cold, parts_[cold].needed);
  unpair(cold);
  unpair(hot);
  parts_.grow_to(std::max(cold, hot) + 1);
  parts_[hot].cold_part = cold;
  parts_[cold].cold = true;
  tree_.follow_too(cold, hot);
  change(hot);
  // Until a request tells, the importance that its writer gave it does.
  set_needed(cold, records_[cold].density > records_[hot].density / 2);
}

/// The object is no part from now on. The cold part of a hot part is then stranded.
void LearnedPolicy::unpair(uint32_t id) {
  if (id >= parts_.size()) return;
  const uint32_t cold = parts_[id].cold ? id : parts_[id].cold_part;
  parts_[id] = {};
  const uint32_t hot = cold == kNoEntry ? kNoEntry : tree_.second_parent_of(cold);
  if (hot == kNoEntry) return;
  parts_[hot] = {};
  tree_.follow_too(cold, kNoEntry);
  change(cold);
  change(hot);
}

void LearnedPolicy::set_needed(uint32_t cold, bool needed) {
  const std::optional<uint32_t> hot = hot_part_of(cold);
  if (!hot) return;
  parts_[cold].needed = needed;
  const uint32_t before = needed ? tree_.parent_of(*hot) : kNoEntry;
  relink(cold, before == kNoEntry ? kNoEntry : part(before).cold_part);
  change(cold);
}

/// Whether `id` is a cold part whose hot part is neither in `tier` nor in a faster one. The hot
/// part can leave before the cold part is put. The cold part is then the first to leave the tier.
bool LearnedPolicy::stranded(Tier tier, uint32_t id) const {
  if (!part(id).cold) return false;
  const std::optional<uint32_t> hot = hot_part_of(id);
  return !hot || !tree_.within(tier, *hot);
}

float LearnedPolicy::density_of(uint32_t id) const {
  return records_[part(id).needed ? hot_part_of(id).value_or(id) : id].density;
}

/// The object has entered or left a tier.
void LearnedPolicy::change_with_relatives(uint32_t id) {
  for (const uint32_t each :
       {id, tree_.parent_of(id), tree_.second_parent_of(id), part(id).cold_part}) {
    if (each != kNoEntry) change(each);
  }
}
}  // namespace terrace
