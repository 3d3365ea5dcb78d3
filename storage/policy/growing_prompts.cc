#include "storage/policy/growing_prompts.h"

#include <algorithm>
#include <utility>

namespace terrace {
namespace {
/// From a request until its first put. It may wait in the queue of its engine.
constexpr Nanos kWaitMax = seconds(600);
constexpr size_t kPromptsMax = 8192;
}  // namespace

void GrowingPrompts::begin(const PromptUse& first, Nanos now) {
  while (slots_ > kSlotsMax || prompts_.size() >= kPromptsMax) {
    end(checks_.front().second);
    checks_.pop_front();
  }
  if (++last_number_ == 0) last_number_ = 1;
  current_ = last_number_;
  others_.clear();
  Prompt& prompt = prompts_[current_];
  prompt.runs = static_cast<uint32_t>(first.names.size());
  prompt.run_tokens = std::max(first.block_tokens, 1U);
  prompt.usable = first.usable;
  prompt.asked = prompt.grown = now;
  prompt.units.resize(prompt.runs);
  for (uint32_t run = 0; run < prompt.runs; ++run) {
    prompt.units[run] = {.run = run, .checkpoint = first.kind == PartKind::checkpoints};
  }
  slots_ += prompt.runs;
  checks_.emplace_back(now + kSilence, current_);
}

uint32_t GrowingPrompts::unit_of(Prompt* prompt, const PromptUse& part, size_t index) {
  if (part.places.empty()) return static_cast<uint32_t>(index);
  const uint32_t run = std::min(part.places[index], prompt->runs - 1);
  if (part.kind == PartKind::runs) return run;
  const bool checkpoint = part.kind == PartKind::checkpoints;
  const uint64_t behind_runs = checkpoint ? 0 : uint64_t{prompt->runs} * prompt->run_tokens;
  const uint64_t end = behind_runs + part.first_token + (index + 1) * uint64_t{part.block_tokens};
  const auto unit = static_cast<uint32_t>(prompt->units.size());
  const auto [entry, is_new] = others_.try_emplace(2 * end + (checkpoint ? 1 : 0), unit);
  if (!is_new) return entry->second;
  prompt->units.push_back({.run = run, .checkpoint = checkpoint});
  ++slots_;
  if (!checkpoint || prompt->units[run].checkpoint) return unit;
  const auto tail = others_.find(2 * end);
  if (tail == others_.end() && end != (uint64_t{run} + 1) * prompt->run_tokens) return unit;
  prompt->units[unit].partner = tail == others_.end() ? run : tail->second;
  prompt->units[prompt->units[unit].partner].partner = unit;
  return unit;
}

GrowingPrompts::Role GrowingPrompts::role_of(const Prompt& prompt, uint32_t unit) {
  if (prompt.units[unit].checkpoint) return Role::checkpoint;
  if (!prompt.hybrid) return Role::prefix;
  return unit < prompt.runs ? Role::hybrid_prefix : Role::hybrid_tail;
}

void GrowingPrompts::make_hybrid(Prompt* prompt) {
  if (std::exchange(prompt->hybrid, true)) return;
  for (uint32_t unit = 0; unit < prompt->units.size(); ++unit) {
    if (!alive(prompt->units[unit])) continue;
    units_->each_member(prompt->units[unit].member,
                        [&](uint32_t id) { units_->add(id, role_of(*prompt, unit)); });
  }
}

void GrowingPrompts::requested(const PromptUse& part, std::span<const uint32_t> ids, bool any_order,
                               Nanos now) {
  if (part.places.empty()) begin(part, now);
  const auto found = prompts_.find(current_);
  if (found == prompts_.end() || part.cold || part.kind == PartKind::other ||
      slots_ > 2 * kSlotsMax)
    return;
  Prompt* const prompt = &found->second;
  prompt->any_order |= any_order;
  if (part.kind == PartKind::checkpoints) make_hybrid(prompt);
  for (size_t i = 0; i < ids.size(); ++i) {
    const uint32_t unit = unit_of(prompt, part, i);
    if (ids[i] == kNoEntry) {
      await(part.names[i], {current_, unit}, prompt);
    } else if (ids[i] == kLost) {
      prompt->units[unit].lost = prompt->has_loss = true;
    } else {
      add_member(current_, prompt, unit, ids[i]);
      if (!prompt->has_loss) units_->make_reachable(ids[i]);  // the request fills the gaps
    }
  }
  if (prompt->has_loss) judge(prompt, false);
  set_held(prompt, prompt->missing > 0);
}

/// Of several requests that lack an object, the last one awaits it.
void GrowingPrompts::await(uint64_t name, Slot slot, Prompt* prompt) {
  Unit& unit = prompt->units[slot.unit];
  ++unit.missing;
  if (slot.unit < prompt->runs && slot.unit >= prompt->usable && !unit.checkpoint)
    ++prompt->missing;
  prompt->awaited.push_back(name);
  ++slots_;
  const auto [entry, is_new] = awaited_.try_emplace(name, slot);
  if (is_new) return;
  const Slot earlier = std::exchange(entry->second, slot);
  if (!earlier.arrived) arrive(&prompts_.at(earlier.prompt), earlier.unit);
}

void GrowingPrompts::arrive(Prompt* prompt, uint32_t unit) {
  Unit& its = prompt->units[unit];
  --its.missing;
  if (unit < prompt->runs && unit >= prompt->usable && !its.checkpoint) --prompt->missing;
}

bool GrowingPrompts::alive(const Unit& unit) const {
  return unit.member != kNoEntry && units_->life(unit.member) == unit.life;
}

bool GrowingPrompts::broken(const Unit& unit) const {
  return unit.lost ||
         (unit.member != kNoEntry && (!alive(unit) || units_->unreachable(unit.member)));
}

void GrowingPrompts::add_member(uint32_t number, Prompt* prompt, uint32_t unit, uint32_t id) {
  Unit& its = prompt->units[unit];
  units_->add(id, role_of(*prompt, unit));
  slot_of_.grow_to(id + 1);
  slot_of_[id] = {number, unit};
  if (alive(its)) return units_->join(id, its.member);
  its.member = id;
  its.life = units_->life(id);
  const Unit& run = prompt->units[its.run];
  if (its.checkpoint && !run.checkpoint && alive(run)) events_.needs(id, run.member);
  if (its.partner == kNoEntry || !alive(prompt->units[its.partner])) return;
  const uint32_t other = prompt->units[its.partner].member;
  its.checkpoint ? units_->stands_at(id, other) : units_->stands_at(other, id);
}

void GrowingPrompts::stored(uint64_t name, uint32_t id, Nanos now) {
  const auto entry = awaited_.find(name);
  if (entry == awaited_.end()) return;
  const auto [number, unit, again] = entry->second;
  entry->second.arrived = true;
  Prompt* const prompt = &prompts_.at(number);
  resume(prompt);
  const Unit& its = prompt->units[unit];
  const Unit& before = prompt->units[its.run - (unit < prompt->runs && unit > 0 ? 1 : 0)];
  const bool behind_gap =
      &before != &its && !before.checkpoint && !prompt->any_order && broken(before);
  const bool lost = behind_gap || (broken(its) && (!again || alive(its)));
  add_member(number, prompt, unit, id);
  if (!again) arrive(prompt, unit);
  if (lost) units_->make_unreachable(id);
  prompt->grown = now;
  set_held(prompt, prompt->missing > 0);
}

void GrowingPrompts::refused(uint64_t name) {
  const auto entry = awaited_.find(name);
  if (entry == awaited_.end()) return;
  Unit& unit = prompts_.at(entry->second.prompt).units[entry->second.unit];
  unit.lost = true;
  if (alive(unit)) units_->make_unreachable(unit.member);
}

/// An object that is replaced, or that the shared tier has, leaves no gap.
void GrowingPrompts::forgotten(uint32_t id) {
  if (id >= slot_of_.size()) return;
  const Slot slot = std::exchange(slot_of_[id], {});
  const auto found = prompts_.find(slot.prompt);
  if (found == prompts_.end() || units_->unreachable(id)) return;
  Unit& unit = found->second.units[slot.unit];
  if (unit.member != id) return;
  unit.member = units_->next(id) == id ? kNoEntry : units_->next(id);
  if (unit.member != kNoEntry) unit.life = units_->life(unit.member);
}

bool GrowingPrompts::held(uint32_t id) const {
  if (id >= slot_of_.size() || slot_of_[id].prompt == 0) return false;
  const auto found = prompts_.find(slot_of_[id].prompt);
  return found != prompts_.end() && found->second.held;
}

void GrowingPrompts::set_held(Prompt* prompt, bool held) {
  if (std::exchange(prompt->held, held) == held) return;
  for (const Unit& unit : prompt->units) {
    if (alive(unit)) units_->each_member(unit.member, events_.changed);
  }
  if (!held) judge(prompt, true);
}

/// Ties each checkpoint to its run, and finds the units behind a gap. `ended`: what is still
/// missing will not arrive.
void GrowingPrompts::judge(Prompt* prompt, bool ended) {
  // The first runs may have gone to another node, with another request that has them too.
  bool begun = false;
  uint32_t gap = prompt->any_order ? prompt->runs : 0;
  for (; gap < prompt->runs; ++gap) {
    const Unit& unit = prompt->units[gap];
    begun |= gap >= prompt->usable && unit.member != kNoEntry;
    if (!unit.checkpoint && (broken(unit) || (ended && begun && unit.missing > 0))) break;
  }
  const auto is_behind = [&](const Unit& unit) {
    return unit.run >= gap && alive(unit) && !prompt->units[unit.run].checkpoint;
  };
  if (gap < prompt->runs && !broken(prompt->units[gap])) {
    prompt->is_late = true;
    for (Unit& unit : prompt->units) unit.given_up = is_behind(unit) && !broken(unit);
  }
  for (const Unit& unit : prompt->units) {
    const Unit& run = prompt->units[unit.run];
    if (is_behind(unit)) {
      units_->make_unreachable(unit.member);
    } else if (unit.checkpoint && !run.checkpoint && alive(unit) && alive(run)) {
      events_.needs(unit.member, run.member);
    }
  }
  // The checkpoint of the prompt comes last. Without it, the prompt ends at an earlier one.
  if (gap < prompt->runs ? !broken(prompt->units[gap]) : !prompt->units.back().lost) return;
  const uint32_t tail = gap < prompt->runs ? kNoEntry : prompt->units.back().partner;
  for (const uint32_t last : {tail, gap - 1}) {
    if (last != kNoEntry && alive(prompt->units[last])) units_->end_at(prompt->units[last].member);
  }
}

/// The prompt grows again.
void GrowingPrompts::resume(Prompt* prompt) {
  if (!std::exchange(prompt->is_late, false)) return;
  for (Unit& unit : prompt->units) {
    if (std::exchange(unit.given_up, false) && alive(unit))
      units_->each_member(unit.member, [this](uint32_t id) { units_->make_reachable(id); });
  }
}

void GrowingPrompts::pass_time(Nanos now) {
  constexpr size_t kPromptsAtOnce = 16;
  for (size_t i = 0; i < kPromptsAtOnce && !checks_.empty() && checks_.front().first <= now; ++i) {
    const uint32_t number = checks_.front().second;
    checks_.pop_front();
    Prompt* const prompt = &prompts_.at(number);
    const bool silent = now - prompt->grown >= kSilence;
    if (silent) set_held(prompt, false);
    if (silent && (prompt->missing == 0 || now - prompt->asked >= kWaitMax)) {
      end(number);
    } else {
      checks_.emplace_back(now + kSilence, number);
    }
  }
}

void GrowingPrompts::end(uint32_t number) {
  Prompt& prompt = prompts_.at(number);
  set_held(&prompt, false);
  for (const uint64_t name : prompt.awaited) {
    const auto entry = awaited_.find(name);
    if (entry != awaited_.end() && entry->second.prompt == number) awaited_.erase(entry);
  }
  slots_ -= prompt.units.size() + prompt.awaited.size();
  prompts_.erase(number);
}

uint64_t GrowingPrompts::memory_bytes() const {
  constexpr uint64_t kSlotBytes = 56;  // of an awaited name, in both tables
  return slot_of_.memory_bytes() + slots_ * kSlotBytes + prompts_.size() * sizeof(Prompt);
}
}  // namespace terrace
