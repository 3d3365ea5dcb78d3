#include "storage/policy/prefix_policy.h"

#include <algorithm>
#include <cmath>
#include <numbers>
#include <utility>

#include "base/recompute_cost.h"
#include "base/system/prefetch.h"
#include "storage/policy/segments.h"
#include "storage/policy/victim_walk.h"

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
// Scores outside the range of values.
constexpr float kStrandedScore = -2;
constexpr float kReplacedScore = -1;
constexpr float kClaimedScore = -0.5;
constexpr float kGrowingScore = 1e30F;
/// A prompt has stopped growing when no object has arrived for so long.
constexpr Nanos kSilence = seconds(10);
/// Requests use all objects of a unit. So one that is so much older than a new one is of other
/// weights or of another layout, and must not live on the uses of the others.
constexpr Nanos kStaleAfter = seconds(600);
constexpr int kWeightOctavesMax = 16;  // above and below the default density

double seconds_of(Nanos time) {
  return std::chrono::duration<double>(time).count();
}

/// At most `count` of the objects, the oldest of them first. Reorders `objects`.
std::vector<ReuseStats::Object> youngest(std::vector<ReuseStats::Object>* objects, size_t count) {
  const auto end = objects->begin() + static_cast<ptrdiff_t>(std::min(count, objects->size()));
  std::ranges::nth_element(*objects, end, {}, &ReuseStats::Object::age_ms);
  std::vector<ReuseStats::Object> chosen(objects->begin(), end);
  std::ranges::sort(chosen, std::greater(), &ReuseStats::Object::age_ms);
  return chosen;
}

/// Higher for a later last use. LRU order takes it for the uses per second.
double lru_value(Nanos last_use, Nanos now) {
  return 1 / (1 + seconds_of(std::max(now - last_use, Nanos(0))));
}

/// Relative to the default density, rounded down.
int octave_of(double density) {
  const int octave = std::ilogb(density / kRecomputeSecondsPerByte);
  return std::clamp(octave, -kWeightOctavesMax, kWeightOctavesMax);
}

/// Rounded to the nearest, so that all densities near the default are in one order.
int nearest_octave_of(double density) {
  return octave_of(std::numbers::sqrt2 * density);
}

uint16_t heap_of_class(int octave, size_t use_class = 0) {
  const size_t first = EndLists::kByScore + 1 + use_class * (2 * kWeightOctavesMax + 1);
  return static_cast<uint16_t>(first + static_cast<size_t>(kWeightOctavesMax + octave));
}
}  // namespace

PrefixPolicy::PrefixPolicy(PolicyKind kind, Tier lowest, std::unique_ptr<ReuseModel> model)
    : kind_(kind),
      lowest_(lowest),
      records_(std::move(model)),
      own_learner_(kind == PolicyKind::learned ? std::make_unique<ReuseLearner>() : nullptr),
      learner_(own_learner_.get()) {}

/// The learner of another policy links objects by that policy's ids, so its links are left out.
ReuseLearner::Facts PrefixPolicy::learned_facts(uint32_t id, Nanos now) {
  if (learner_ == nullptr) return {};
  if (flags_[id].is_further_shard) {
    const uint64_t name = records_[units_.first(units_.of(id))].name;
    const ReuseLearner::Facts run = learner_->facts(name, seconds_of(now));
    return {.outlook = run.outlook, .depth = run.depth};
  }
  if (!is_shadow()) return learner_->stored(records_[id].name, id, seconds_of(now));
  const ReuseLearner::Facts its = learner_->facts(records_[id].name, 0);
  return {.outlook = its.outlook, .depth = its.depth};
}

bool PrefixPolicy::is_in_lru_order(Tier tier) const {
  return kind_ == PolicyKind::lru || (!trusted_ && tier >= lowest_);
}

/// Under `lru`, only their times order the objects that one call has used.
Nanos PrefixPolicy::time_of_use(Nanos now) {
  now_ = std::max(now_, now);
  looks_ += kLooksPerUse;
  limit_changed();
  if (kind_ != PolicyKind::lru) return now;
  newest_use_ = std::max(newest_use_ + Nanos(1), now);
  return newest_use_;
}

Nanos PrefixPolicy::last_use_of(uint32_t id) const {
  const uint32_t unit = units_.of(id);
  const Nanos own = records_[id].last_use;
  return unit == kNoEntry ? own : std::max(own, units_.last_use(unit));
}

double PrefixPolicy::rate(uint32_t id, Nanos now) const {
  const Outlook outlook = records_[id].outlook;
  if (learner_ == nullptr || !outlook.known()) return records_.rate(id, now);
  const double age_s = std::max(seconds_of(now - last_use_of(id)), 0.0);
  // Of objects without expected uses, the older one has the lower rate.
  return learner_->rate(outlook, age_s) + 1e-9 / (1 + age_s);
}

double PrefixPolicy::value_in(Tier tier, uint32_t id, Nanos now) const {
  if (units_.unreachable(id) || units_.is_claimed(id, now)) return 0;
  if (kind_ == PolicyKind::lru) return lru_value(last_use_of(id), now);
  const double density = (replaced(id) ? kReplacedWorth : 1) * density_of(id);
  if (is_in_lru_order(tier)) return density * lru_value(last_use_of(id), now);
  return density * rate(id, now) * (1 - kDepthDiscount * in_prompt(id).depth);
}

/// Later walks find new places for the objects, some at a time.
void PrefixPolicy::trust(bool learned) {
  if (std::exchange(trusted_, learned) == learned) return;
  revisited_ = 0;
  hurries_ = true;
}

bool PrefixPolicy::is_growing(uint32_t id) const {
  // Engines also ask for sequences of documents that they never store.
  if (PopularityModel::rates(records_[id].outlook)) return false;
  const uint32_t unit = units_.of(id);
  return unit != kNoEntry && units_.segment(unit).grows && now_ - last_use_of(id) < kSilence;
}

EndLists::Rank PrefixPolicy::rank_of(Tier tier, uint32_t id) const {
  const EndLists::End end{.id = id, .last_use = last_use_of(id)};
  const auto by_score = [&end](float score) {
    return EndLists::Rank{EndLists::kByScore, {score, end.id, end.last_use}, score};
  };
  if (units_.unreachable(id) || stranded(tier, id)) return by_score(kStrandedScore);
  if (units_.is_claimed(id, now_)) return by_score(kClaimedScore);
  if (kind_ == PolicyKind::value) {
    const size_t use_class = GapHistogram::class_of(records_[id].history);
    return {heap_of_class(octave_of(density_of(id)), use_class), end, value_in(tier, id, now_)};
  }
  if (!is_in_lru_order(tier)) {
    return by_score(is_growing(id) ? kGrowingScore : static_cast<float>(value_in(tier, id, now_)));
  }
  if (replaced(id)) return by_score(kReplacedScore);
  const int octave = kind_ == PolicyKind::lru ? 0 : nearest_octave_of(density_of(id));
  const double density = std::ldexp(kRecomputeSecondsPerByte, octave);
  return {heap_of_class(octave), end, density * lru_value(end.last_use, now_)};
}

void PrefixPolicy::add(uint32_t id, const ObjectWorth& worth) {
  ++objects_;
  tree_.add(id);
  flags_.grow_to(id + 1);
  flags_[id] = {.changed = flags_[id].changed, .stated = worth.position.known()};
  units_.join(id, worth.position, worth.bytes);
}

/// The object with this name is put into that unit.
void PrefixPolicy::end_torn_saves(uint64_t unit_name, uint64_t name,
                                  const QueuedRequestSearch& queued) {
  const std::optional<Nanos> since = units_.torn_since(unit_name);
  if (!since) return;
  std::optional<Nanos> asked = requested_units_.time_of_miss(name);
  if (asked <= since && queued) asked = queued(name, *since);
  if (asked) units_.note_miss(unit_name, *asked);
}

uint32_t PrefixPolicy::reserve_unit(const PromptPosition& position, uint64_t name, Nanos now,
                                    const QueuedRequestSearch& queued) {
  end_torn_saves(position.unit, name, queued);
  return units_.reserve(position, name, now);
}

void PrefixPolicy::known(uint32_t id, const ObjectWorth& worth, Nanos now) {
  records_.known(id, worth, time_of_use(now));
  add(id, worth);
  if (!worth.position.known()) {
    const PromptPosition missed = position_of_put(worth.name, {});
    end_torn_saves(missed.unit, worth.name, nullptr);
    units_.join(id, missed, worth.bytes);
  }
  if (own_learner_ != nullptr && objects_ > kObjectsPerBlock * learner_->size()) learner_->grow();
  const ReuseLearner::Facts its = learned_facts(id, now);
  expect(id, its, false);
  if (units_.of(id) != kNoEntry) join_new(id, its);
  link(id, its.before);
  const Orphan& child = orphans_[worth.name % kOrphans];
  if (child.parent == worth.name && records_.is(child.id, child.name)) follows(child.id, id);
}

void PrefixPolicy::leave_unit(uint32_t id) {
  flags_[id].stated = false;
  flags_[id].is_further_shard = false;
  units_.leave(id);
}

/// A put has added the object to its unit.
void PrefixPolicy::join_new(uint32_t id, const ReuseLearner::Facts& its) {
  const uint32_t unit = units_.of(id);
  const Nanos now = records_[id].last_use;
  units_.note_time(unit, now);
  for (uint32_t member = units_.first(unit); member != kNoEntry;) {
    const uint32_t other = std::exchange(member, units_.next(member));
    if (now - records_[other].last_use >= kStaleAfter) leave_unit(other);
  }
  if (its.uses > 0) units_.make_first(id);  // the learner knows the unit by this object
  share_outlook(id, its);
  if (its.uses > 0 && !its.ended) {
    const auto asked = [this, id] {
      return requested_units_.time_of_miss(records_[id].name).value_or(records_[id].last_use);
    };
    units_.set_grows(unit, !units_.has_child(unit), asked);
  }
  const uint32_t before = units_.parent(unit);
  if (before == kNoEntry) return;
  if (!units_.is_checkpoint(unit)) units_.segment(before).grows = false;
  inherit_outlook(id, units_.first(before));
}

/// The learner's records of further shards may be older than the run's last request, or gone. So
/// the shards that a put brings back take the outlook of the first one, in any order of the puts.
void PrefixPolicy::share_outlook(uint32_t id, const ReuseLearner::Facts& its) {
  const uint32_t unit = units_.of(id);
  const uint32_t first = units_.first(unit);
  if (learner_ == nullptr) return;  // a restart with another policy recalls outlooks too
  if (units_.position(unit).kind != UnitKind::run || !records_[first].outlook.known()) return;
  const auto take = [this, first](uint32_t shard) {
    const InPrompt own = in_prompt(shard);
    learner_->share_outlook(records_[shard].name, records_[first].outlook);
    expect(shard, {.outlook = records_[first].outlook, .depth = in_prompt(first).depth},
           own.fetch_due == 1);
    change(shard);
  };
  if (its.uses > 0) {
    for (uint32_t each = units_.next(id); each != kNoEntry; each = units_.next(each)) take(each);
  } else if (id != first) {
    take(id);
  }
}

void PrefixPolicy::refused(uint64_t name, Nanos now) {
  if (!records_.is(learner_->facts(name, 0).object, name))
    learner_->stored(name, kRefusedObject, seconds_of(now));
}

uint32_t PrefixPolicy::deciding_unit(uint32_t id) const {
  if (replaced(id)) return kNoEntry;
  return units_.of(part(id).needed ? hot_part_of(id).value_or(id) : id);
}

bool PrefixPolicy::is_admitted(uint32_t id) const {
  const uint32_t unit = deciding_unit(id);
  if (unit == kNoEntry) return flags_[id].admitted;
  return segment_admission(units_, unit) == Admission::admitted;
}

std::optional<double> PrefixPolicy::return_chance(uint32_t id, Nanos now) const {
  if (trusted_ || !flags_[id].stated || nearest_octave_of(density_of(id)) > 0) return std::nullopt;
  if (replaced(id) || units_.unreachable(id) || is_admitted(id)) return std::nullopt;
  const double age_s = std::max(seconds_of(now - last_use_of(id)), 0.0);
  return learner_->return_chance(records_[id].outlook, age_s);
}

std::vector<uint32_t> PrefixPolicy::admit(uint32_t id) {
  if (const uint32_t unit = deciding_unit(id); unit != kNoEntry)
    return admit_segment(&units_, unit);
  while (id != kNoEntry && !flags_[id].admitted) {
    flags_[id].admitted = true;
    if (const std::optional<uint32_t> hot = hot_part_of(id)) admit(*hot);
    const uint32_t parent = tree_.kept_parent_of(id);
    id = parent == kNoEntry || replaced(parent) ? kNoEntry : parent;
  }
  return {};
}

/// No request names the objects of an answer before the next turn. They return when their prompt
/// does.
void PrefixPolicy::inherit_outlook(uint32_t id, uint32_t parent) {
  if (parent == kNoEntry || records_[id].outlook.known() || !records_[parent].outlook.known())
    return;
  const auto depth = std::min<uint32_t>(in_prompt(parent).depth + 1U, KnownBlock::kDepthMax);
  expect(id, {.outlook = records_[parent].outlook, .depth = static_cast<uint16_t>(depth)}, false);
  change(id);
}

void PrefixPolicy::expect(uint32_t id, const ReuseLearner::Facts& its, bool fetch_due) {
  records_.set_outlook(id, its.outlook);
  if (its.moved) {
    relink(id, kNoEntry);
    leave_unit(id);
  }
  if (its.depth == 0 && !fetch_due && id >= in_prompt_.size()) return;
  in_prompt_.grow_to(id + 1);
  in_prompt_[id].depth = its.depth & KnownBlock::kDepthMax;
  in_prompt_[id].fetch_due = fetch_due ? 1 : 0;
}

/// Engines may never say that the blocks of a prompt belong together, so its request tells.
/// `neighbour` is probably the object with that name.
void PrefixPolicy::link(uint32_t id, uint64_t parent_name, uint32_t neighbour) {
  if (parent_name == 0) return;
  if (records_.is(neighbour, parent_name)) return follows(id, neighbour);
  const uint32_t parent = learner_->facts(parent_name, 0).object;
  if (records_.is(parent, parent_name)) return follows(id, parent);
  if (parent_name == other_part_name(records_[id].name)) make_cold(id);
  if (gets_copies_) orphans_[parent_name % kOrphans] = {parent_name, records_[id].name, id};
}

void PrefixPolicy::forgotten(uint32_t id) {
  units_.leave(id);
  unpair(id);
  records_.forgotten(id);
  tree_.remove(id);
  --objects_;
}

void PrefixPolicy::used(uint32_t id, Nanos now) {
  now = time_of_use(now);
  const bool announced =
      in_prompt(id).fetch_due == 1 && seconds_of(now - records_[id].last_use) < kFetchDueSeconds;
  // A shadow cache holds only objects that the learner rates, so it needs no gaps of its own.
  if (announced || is_shadow()) {
    records_.still_used(id, now);
  } else {
    records_.used(id, now);
  }
  expect(id, learned_facts(id, now), false);
  if (units_.of(id) != kNoEntry) units_.use(units_.of(id), now);
  change(id);
}

void PrefixPolicy::reweigh(uint32_t id, float factor) {
  records_.reweigh(id, factor);
  change(id);
}

void PrefixPolicy::set_replaced(uint32_t id, bool replaced) {
  flags_[id].replaced = replaced && kind_ == PolicyKind::learned;
  change(id);
}

void PrefixPolicy::follows(uint32_t id, uint32_t parent) {
  if (parent == kNoEntry) return relink(id, parent);
  // A document needs none of the blocks that happen to stand before it.
  if (learner_ != nullptr && PopularityModel::rates(records_[id].outlook) &&
      learner_->facts(records_[id].name, 0).moved)
    return relink(id, kNoEntry);
  if (records_[parent].name == other_part_name(records_[id].name)) return pair(id, parent);
  if (part(id).cold || part(parent).cold) return;
  relink(id, parent);
  if (tree_.parent_of(id) != parent) return;  // it would have closed a cycle
  const uint32_t unit = units_.of(id);
  const uint32_t before = units_.of(parent);
  if (unit != kNoEntry && before != kNoEntry) {
    if (units_.is_checkpoint(unit)) {
      units_.follow_window(unit, before);
    } else {
      units_.adopt(unit, units_.position(before).unit);
    }
  }
  if (before != kNoEntry || in_prompt(parent).depth > 0) inherit_outlook(id, parent);
  if (flags_[id].admitted && !replaced(parent)) admit(parent);
}

void PrefixPolicy::relink(uint32_t id, uint32_t parent) {
  // Between objects in units, the units give the order.
  const bool in_units = units_.of(id) != kNoEntry && units_.of(parent) != kNoEntry;
  const bool keeps = !in_units && kind_ != PolicyKind::lru;
  const uint32_t before = tree_.kept_parent_of(id);
  if (!tree_.follow(id, parent, keeps)) return;
  if (before != kNoEntry) change(before);
  if (parent != kNoEntry && keeps) change(parent);
}

void PrefixPolicy::entered(Tier tier, uint32_t list, uint32_t id) {
  tree_.enter(tier, list, id);
  lists_[static_cast<size_t>(tier)].enter(list, id);
  units_.count_copy(tier, id, true);
  if (tier == Tier::nvme) admit(id);
  change_with_relatives(id);
}

void PrefixPolicy::left(Tier tier, uint32_t id) {
  if (!tree_.has(tier, id)) return;
  lists_[static_cast<size_t>(tier)].leave(tree_.list_of(tier, id), id);
  tree_.leave(tier, id);
  units_.count_copy(tier, id, false);
  change_with_relatives(id);
}

// The order of the objects.

/// The object's places in the lists may be wrong now. They are corrected later, because a request
/// changes each of its objects several times.
void PrefixPolicy::change(uint32_t id) {
  if (is_shadow() || is_recovering_ || flags_[id].changed) return;
  flags_[id].changed = true;
  changed_.push_back(id);
}

/// Call it between two changes, when the trees are consistent.
void PrefixPolicy::limit_changed() {
  if (changed_.size() >= kChangedMax && walks_ == 0) place_changed();
}

void PrefixPolicy::place_changed() const {
  for (const uint32_t id : changed_) {
    flags_[id].changed = false;
    place(id);
  }
  changed_.clear();
}

bool PrefixPolicy::loose(Tier tier, uint32_t id) const {
  return replaced(id) || units_.unreachable(id) || units_.is_claimed(id, now_) ||
         stranded(tier, id);
}

bool PrefixPolicy::is_needed(Tier tier, uint32_t id) const {
  if (tree_.children(tier, id) > 0) return true;
  const uint32_t unit = units_.of(id);
  const uint32_t list = tree_.has(tier, id) ? tree_.list_of(tier, id) : 0;
  return unit != kNoEntry && units_.is_needed(unit, tier, list);
}

/// Puts each copy of the object where it belongs now.
void PrefixPolicy::place(uint32_t id) const {
  float highest = -1;
  for (size_t i = 0; i < kTierCount; ++i) {
    const Tier tier{static_cast<uint8_t>(i)};
    if (!tree_.has(tier, id)) continue;
    if (is_needed(tier, id) && !loose(tier, id)) {
      lists_[i].put_inner(tree_.list_of(tier, id), id);
      continue;
    }
    const EndLists::Rank rank = rank_of(tier, id);
    if (rank.heap == EndLists::kByScore) highest = std::max(highest, rank.end.score);
    lists_[i].put_end(tree_.list_of(tier, id), rank);
  }
  look_again_later(id, highest);
}

/// `score`: of an end; below 0: its place does not change with time, or the object is none.
void PrefixPolicy::look_again_later(uint32_t id, float score) const {
  const bool is_due = id < due_places_.size() && due_places_[id] != 0;
  if (score < 0 && !is_due) return;
  due_places_.grow_to(id + 1);
  uint32_t& place = due_places_[id];
  const UseRecords::Object& object = records_[id];
  const double age_s = std::max(seconds_of(now_ - object.last_use), 0.0);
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
void PrefixPolicy::look_again() const {
  const auto now = static_cast<uint32_t>(seconds_of(now_) * kDuePerSecond);
  looks_ = std::min(looks_ + kLooksPerUse, kLooksMax);
  for (; looks_ > 0 && due_.size() > 0 && due_[0].time <= now; --looks_) {
    place(due_[0].id);
  }
  if (learner_ == nullptr) return;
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

void PrefixPolicy::walk(Tier tier, uint32_t list, Nanos now,
                        const std::function<Visit(uint32_t id)>& visit) const {
  if (walks_ == 0) {
    now_ = std::max(now_, now);
    place_changed();
    look_again();
  }
  if (lists(tier).find(list) == nullptr) return;
  const auto rank = [this, tier](uint32_t id) { return rank_of(tier, id); };
  VictimWalk victims({tree_, units_, lists(tier), rank}, tier, list);
  ++walks_;
  victims.run(visit);
  if (--walks_ > 0) return;
  for (const uint32_t id : victims.risen()) place(id);
}

bool PrefixPolicy::worth(uint32_t id, Tier tier, double price, Nanos now) const {
  if (stranded(tier, id)) {
    const std::optional<uint32_t> hot = hot_part_of(id);
    if (!hot || !worth(*hot, tier, price, now)) return false;
  }
  if (price == 0) return true;
  if (units_.unreachable(id)) return false;
  if (is_in_lru_order(tier)) return !replaced(id);
  // On NVMe a child that is only in DRAM does not count, because it may not be worth a write.
  const bool prices_write = tier == Tier::nvme && kind_ == PolicyKind::learned;
  const bool follows_admission = prices_write || deciding_unit(id) != kNoEntry;
  if (tier == Tier::nvme && follows_admission && is_admitted(id)) return true;
  if (!prices_write && is_needed(tier, id)) return true;
  return value_in(tier, id, now) > price * (prices_write ? kWriteWorth : 1);
}

PolicyFacts PrefixPolicy::facts(uint32_t id, Nanos now) const {
  PolicyFacts facts;
  tree_.describe(id, &facts);
  if (part(id).cold) facts.parent = hot_part_of(id);
  for (const Tier tier : {Tier::hbm, Tier::dram, Tier::nvme}) {
    uint32_t& children = facts.children[static_cast<size_t>(tier)];
    if (children == 0 && is_needed(tier, id)) children = 1;
  }
  facts.last_use = std::min(last_use_of(id), now);
  if (kind_ == PolicyKind::lru) return facts;
  facts.uses = records_[id].history.uses;
  facts.density = density_of(id);
  facts.uses_per_s = rate(id, now);
  return facts;
}

uint64_t PrefixPolicy::size(Tier tier, uint32_t list) const {
  const EndLists::List* const there = lists(tier).find(list);
  return there == nullptr ? 0 : there->size;
}

uint64_t PrefixPolicy::memory_bytes() const {
  uint64_t bytes = records_.memory_bytes() + tree_.memory_bytes() + due_.memory_bytes() +
                   due_places_.memory_bytes() + flags_.memory_bytes() + in_prompt_.memory_bytes() +
                   parts_.memory_bytes() + units_.memory_bytes() + requested_units_.memory_bytes() +
                   kOrphans * sizeof(Orphan);
  for (const EndLists& each : lists_) bytes += each.memory_bytes();
  return bytes + (own_learner_ != nullptr ? own_learner_->memory_bytes() : 0);
}

// Over a restart.

bool PrefixPolicy::recall(ReuseStats memory, Nanos taken) {
  const std::optional<LearnedParameters> learned = std::exchange(memory.learned, {});
  if (learner_ == nullptr) return records_.recall(std::move(memory), taken);
  const LearnedParameters before = learner_->parameters();
  if (learned && !learner_->adopt(*learned)) return false;
  const std::vector<ReuseStats::Object> objects = youngest(&memory.objects, learner_->size());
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

void PrefixPolicy::reserve(uint32_t objects) {
  records_.reserve(objects);
  units_.reserve_memory(objects);
}

void PrefixPolicy::known_again(uint32_t id, const ObjectWorth& worth, Nanos now) {
  now_ = std::max(now_, now);
  is_recovering_ = true;
  const bool recalled = records_.known_again(id, worth, now);
  if (id < in_prompt_.size()) in_prompt_[id] = {};
  add(id, worth);
  flags_[id].recalled = recalled;
  if (recalled && units_.of(id) != kNoEntry) units_.make_first(id);
}

/// The statistics have one object of a unit. Recovery gives the others random ids, so this loads
/// their units and records some objects ahead.
void PrefixPolicy::share_recalled_uses() {
  constexpr uint32_t kAhead = 8;
  for (uint32_t id = 0; id < records_.ids_end(); ++id) {
    units_.prefetch_unit_of(id + 2 * kAhead);
    if (const uint32_t soon = units_.of(id + kAhead); soon != kNoEntry) {
      prefetch_line(&records_[units_.first(soon)]);
      prefetch_line(&flags_[units_.first(soon)]);
    }
    const uint32_t unit = units_.of(id);
    if (unit == kNoEntry) continue;
    const uint32_t first = units_.first(unit);
    if (!flags_[id].recalled && flags_[first].recalled) records_.copy_uses(id, first);
    units_.note_time(unit, records_[id].last_use);
  }
}

void PrefixPolicy::recall_over() {
  records_.recall_over();
  is_recovering_ = false;
  share_recalled_uses();
  // Most objects are only on NVMe, inside a prompt. They need no look at their units.
  const std::vector<bool> is_inner = units_.inner_units(Tier::nvme);
  for (uint32_t id = 0; id < records_.ids_end(); ++id) {
    const uint32_t unit = units_.of(id);
    const bool is_only_on_nvme =
        tree_.has(Tier::nvme, id) && !tree_.has(Tier::dram, id) && !tree_.has(kQuotaLists, id);
    if (unit != kNoEntry && is_inner[unit] && is_only_on_nvme && !part(id).cold && !replaced(id)) {
      lists_[static_cast<size_t>(Tier::nvme)].put_inner(tree_.list_of(Tier::nvme, id), id);
    } else {
      place(id);
    }
  }
}

/// Whether the next run finds the object's uses with the first object of its unit.
bool PrefixPolicy::is_implied(uint32_t id) const {
  const uint32_t unit = units_.of(id);
  if (unit == kNoEntry || units_.first(unit) == id) return false;
  const auto has_row = [this](uint32_t each) {
    return flags_[each].stated && tree_.has(Tier::nvme, each);
  };
  const uint32_t first = units_.first(unit);
  const Nanos apart = std::chrono::abs(records_[id].last_use - records_[first].last_use);
  return has_row(id) && has_row(first) && apart < kSilence;
}

std::optional<ReuseStats> PrefixPolicy::remember_step(UseScan* scan) const {
  std::optional<ReuseStats> memory =
      records_.remember_step(scan, [this](uint32_t id) { return is_implied(id); });
  if (memory && learner_ != nullptr) memory->learned = learner_->parameters();
  return memory;
}

// Chunks that are stored as a hot and a cold part.
//
// A cold part follows its hot part. If engines load both, a prefix ends at its first missing cold
// part. So such a cold part also follows that of the block before, and has its hot part's value per
// byte. The prompt then loses whole blocks, from its end.

std::optional<uint32_t> PrefixPolicy::hot_part_of(uint32_t id) const {
  const uint32_t hot = tree_.second_parent_of(id);
  return hot == kNoEntry ? std::nullopt : std::optional(hot);
}

/// A cold part whose hot part is not known. It stays stranded until pair().
void PrefixPolicy::make_cold(uint32_t id) {
  if (part(id).cold) return;
  unpair(id);
  parts_.grow_to(id + 1);
  parts_[id].cold = true;
  change(id);
}

void PrefixPolicy::pair(uint32_t cold, uint32_t hot) {
  if (part(hot).cold_part.get() == cold) return set_needed(cold, parts_[cold].needed);
  unpair(cold);
  unpair(hot);
  parts_.grow_to(std::max(cold, hot) + 1);
  parts_[hot].cold_part = OptionalId(cold);
  parts_[cold].cold = true;
  tree_.follow_too(cold, hot);
  change(hot);
  // Until a request tells, the importance that its writer gave it does.
  set_needed(cold, records_[cold].density > records_[hot].density / 2);
}

/// The object is no part from now on. The cold part of a hot part is then stranded.
void PrefixPolicy::unpair(uint32_t id) {
  if (id >= parts_.size()) return;
  const uint32_t cold = parts_[id].cold ? id : parts_[id].cold_part.get();
  parts_[id] = {};
  const uint32_t hot = cold == kNoEntry ? kNoEntry : tree_.second_parent_of(cold);
  if (hot == kNoEntry) return;
  parts_[hot] = {};
  tree_.follow_too(cold, kNoEntry);
  change(cold);
  change(hot);
}

void PrefixPolicy::set_needed(uint32_t cold, bool needed) {
  const std::optional<uint32_t> hot = hot_part_of(cold);
  if (!hot) return;
  parts_[cold].needed = needed;
  const uint32_t before = needed ? tree_.parent_of(*hot) : kNoEntry;
  relink(cold, before == kNoEntry ? kNoEntry : part(before).cold_part.get());
  change(cold);
}

/// Whether `id` is a cold part whose hot part is neither in `tier` nor in a faster one. The hot
/// part can leave before the cold part is put. The cold part is then the first to leave the tier.
bool PrefixPolicy::stranded(Tier tier, uint32_t id) const {
  if (!part(id).cold) return false;
  const std::optional<uint32_t> hot = hot_part_of(id);
  return !hot || !tree_.within(tier, *hot);
}

float PrefixPolicy::density_of(uint32_t id) const {
  return records_[part(id).needed ? hot_part_of(id).value_or(id) : id].density;
}

/// The object has entered or left a tier.
void PrefixPolicy::change_with_relatives(uint32_t id) {
  for (const uint32_t each :
       {id, tree_.kept_parent_of(id), tree_.second_parent_of(id), part(id).cold_part.get()}) {
    if (each != kNoEntry) change(each);
  }
  limit_changed();
}
}  // namespace terrace
