// The part of PrefixPolicy that takes requests: their uses, and the order of their objects.
#include <algorithm>

#include "storage/policy/prefix_policy.h"

namespace terrace {
namespace {

Nanos time_of(const PromptUse& prompt) {
  return std::chrono::round<Nanos>(std::chrono::duration<double>(prompt.time_s));
}
}  // namespace

void PrefixPolicy::requested(const PromptUse& prompt) {
  if (!prompt.has_further_shards() || prompt.objects.empty()) return note_objects(prompt);
  const size_t noted = note_further_shards(prompt);
  if (noted < prompt.names.size()) note_objects(prompt.without_first(noted));
}

/// Stored shards take the request from their run, so the learner needs no records of them. Returns
/// how many of the first objects are such shards, and already follow each other.
size_t PrefixPolicy::note_further_shards(const PromptUse& part) {
  const Nanos asked = time_of(part);
  size_t count = 0;
  for (; count < part.objects.size(); ++count) {
    const uint32_t id = part.objects[count];
    if (!requested_units_.is_in_run(id, part.places[count])) break;
    const uint32_t parent = tree_.parent_of(id);
    const bool is_linked = count > 0 ? parent == part.objects[count - 1]
                                     : part.before == 0 || records_.is(parent, part.before);
    if (!is_linked) break;
    flags_[id].is_further_shard = true;
    const bool uses = note_use(id, part, asked);
    const size_t place = part.places[count];
    expect(id, learner_ != nullptr ? learner_->facts_at(place) : ReuseLearner::Facts(), uses);
    if (is_end(id)) change(id);
  }
  limit_changed();
  return count;
}

bool PrefixPolicy::is_end(uint32_t id) const {
  return std::ranges::any_of(lists_, [id](const EndLists& each) { return each.is_end(id); });
}

void PrefixPolicy::note_objects(const PromptUse& prompt) {
  if (learner_ != nullptr) learner_->learn(prompt);
  gets_copies_ |= prompt.whole;
  const Nanos asked = time_of(prompt);
  if (!prompt.whole && now_ <= asked) return;  // nothing has overtaken it
  now_ = std::max(now_, asked);
  find_objects(prompt);
  if (prompt.whole) requested_units_.join(prompt, ids_, asked);
  for (size_t i = 0; i < ids_.size(); ++i) {
    if (ids_[i] != kNoEntry) note_request(prompt, i, asked);
  }
  limit_changed();
}

void PrefixPolicy::find_objects(const PromptUse& prompt) {
  ids_.assign(prompt.objects.begin(), prompt.objects.end());
  if (!ids_.empty() || learner_ == nullptr) return;
  for (const uint64_t name : prompt.names) {
    const uint32_t id = learner_->facts(name, 0).object;
    ids_.push_back(records_.is(id, name) ? id : kNoEntry);
  }
}

/// Returns whether the request counts as a use. It does not if a later use has overtaken it.
bool PrefixPolicy::note_use(uint32_t id, const PromptUse& prompt, Nanos asked) {
  const uint32_t unit = units_.of(id);
  const bool overtook = was_used_after(id, asked);
  const bool uses = !overtook && !prompt.optional;
  if (uses) records_.used(id, asked);
  if (uses && unit != kNoEntry) units_.use(unit, asked);
  if (overtook && unit != kNoEntry) {
    units_.note_miss(units_.name(unit), asked);
    units_.reconnect(unit);
  }
  return uses;
}

/// For the stored object of prompt.names[index].
void PrefixPolicy::note_request(const PromptUse& prompt, size_t index, Nanos asked) {
  const uint32_t id = ids_[index];
  const uint32_t unit = units_.of(id);
  if (!prompt.whole && !was_used_after(id, asked)) return;
  if (learner_ == nullptr && unit == kNoEntry) return;  // the order of its fetch must count
  const bool uses = note_use(id, prompt, asked);
  flags_[id].is_further_shard = false;
  // Further shards find the learner's record by the first object.
  if (unit != kNoEntry && prompt.has_more_parts && units_.first(unit) != id) units_.make_first(id);
  const bool is_before_miss = index + 1 < ids_.size() && ids_[index + 1] == kNoEntry;
  if (unit != kNoEntry && prompt.places.empty()) {
    units_.set_grows(unit, is_before_miss, [asked] { return asked; });
  }
  const ReuseLearner::Facts its = learned_facts(id, asked);
  expect(id, its, uses);
  link(id, its.before, index > 0 ? ids_[index - 1] : kNoEntry);
  if (prompt.cold) set_needed(id, !prompt.optional);
  change(id);
}
}  // namespace terrace
