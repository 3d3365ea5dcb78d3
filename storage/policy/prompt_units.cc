#include "storage/policy/prompt_units.h"

#include <algorithm>
#include <vector>

#include "base/system/prefetch.h"

namespace terrace {
namespace {
constexpr uint16_t kMembersMax = 1024;        // of a unit; also of its puts
constexpr size_t kCheckpointsSeenMax = 1024;  // each block of a window is one
/// One conversation has fewer: its next run, the tail of a turn, and a repeated answer.
constexpr uint32_t kBranchesOfShared = 4;
constexpr uint32_t kBucketsPerUnit = 2;  // each further unit of a bucket costs a cache miss
/// From the last use. A full node evicts a claimed unit within seconds, so no engine renews a
/// claim.
constexpr Nanos kClaimLifetime = seconds(120);
constexpr uint64_t kNameSpread = 0x9E3779B97F4A7C15;
}  // namespace

PromptUnits::PromptUnits(const PrefixTree& copies, Tier lowest,
                         std::function<void(uint32_t id)> changed)
    : copies_(copies), lowest_(lowest), changed_(std::move(changed)) {
  buckets_.grow_to(slots_.count());
}

// The table of names.

uint32_t& PromptUnits::bucket_of(uint64_t name) {
  return buckets_[slots_.of(name * kNameSpread >> 32)].first;
}

void PromptUnits::split_bucket() {
  buckets_.grow_to(slots_.count() + 1);
  uint32_t unit = std::exchange(buckets_[slots_.split()].first, kNoEntry);
  while (unit != kNoEntry) {
    Unit& its = units_[unit];
    const uint32_t next = its.chain;
    its.chain = std::exchange(bucket_of(its.name), unit);
    unit = next;
  }
}

uint32_t PromptUnits::find(uint64_t name) {
  uint32_t unit = bucket_of(name);
  while (unit != kNoEntry && units_[unit].name != name) unit = units_[unit].chain;
  return unit;
}

void PromptUnits::prefetch(std::span<const uint64_t> names) {
  for (const uint64_t name : names) prefetch_line(&bucket_of(name));
  for (const uint64_t name : names) {
    if (bucket_of(name) != kNoEntry) prefetch_line(&units_[bucket_of(name)]);
  }
  for (const uint64_t name : names) {
    if (bucket_of(name) == kNoEntry) continue;
    const Unit& head = units_[bucket_of(name)];
    if (head.name != name && head.chain != kNoEntry) prefetch_line(&units_[head.chain]);
  }
  for (const uint64_t name : names) {
    const uint32_t unit = find(name);
    if (unit != kNoEntry && first(unit) != kNoEntry) prefetch_line(&members_[first(unit)]);
  }
}

void PromptUnits::prefetch_unit_of(uint32_t id) const {
  if (of(id) != kNoEntry) prefetch_line(&units_[of(id)]);
}

void PromptUnits::reserve_memory(uint32_t objects) {
  members_.reserve(objects);
  units_.reserve(objects);
}

uint32_t PromptUnits::find_or_add(uint64_t name) {
  if (const uint32_t found = find(name); found != kNoEntry) return found;
  if (free_ == kNoEntry) {
    free_ = units_end_++;
    units_.grow_to(units_end_);
    for (uint32_t added = 0; added < kBucketsPerUnit; ++added) split_bucket();
  }
  const uint32_t unit = free_;
  free_ = units_[unit].chain;
  units_[unit].name = name;
  units_[unit].chain = std::exchange(bucket_of(name), unit);
  return unit;
}

bool PromptUnits::is_vacant(uint32_t unit) const {
  return units_[unit].members == 0 && units_[unit].reserved == 0;
}

void PromptUnits::free_if_unused(uint32_t unit) {
  while (unit != kNoEntry && is_vacant(unit) && units_[unit].first_child == kNoEntry) {
    if (units_[unit].is_remembered) return;
    const uint32_t parent = leave_parent(unit);
    uint32_t* link = &bucket_of(units_[unit].name);
    while (*link != unit) link = &units_[*link].chain;
    *link = units_[unit].chain;
    units_[unit] = {};
    units_[unit].chain = std::exchange(free_, unit);
    unit = parent;
  }
}

// The tree.

/// A block of a window can end where a run ends. The run then says what the unit follows.
uint32_t PromptUnits::unit_at(const PromptPosition& position) {
  const uint32_t unit = find_or_add(position.unit);
  Unit& its = units_[unit];
  const bool becomes_run = its.kind == UnitKind::block && position.kind == UnitKind::run;
  if (its.kind == UnitKind::none || becomes_run) its.kind = position.kind;
  const bool takes_parent = becomes_run || (its.parent == kNoEntry && its.kind == position.kind);
  if (takes_parent && position.before != 0) set_parent(unit, find_or_add(position.before));
  return unit;
}

bool PromptUnits::leads_to(uint32_t from, uint32_t to) const {
  if (units_[to].first_child == kNoEntry) return from == to;
  while (from != kNoEntry && from != to) from = parent(from);
  return from == to;
}

void PromptUnits::set_parent(uint32_t unit, uint32_t parent) {
  if (units_[unit].parent == parent || leads_to(parent, unit)) return;
  const uint32_t former = leave_parent(unit);
  Unit& its = units_[unit];
  Unit& before = units_[parent];
  its.parent = parent;
  join_siblings(unit);
  its.segment.continues = before.segment.is_open || is_checkpoint(unit);
  its.is_hybrid = its.is_hybrid || before.is_hybrid || is_checkpoint(unit);
  for (uint32_t run = parent; its.is_hybrid && run != kNoEntry && !units_[run].is_hybrid;
       run = units_[run].parent) {
    units_[run].is_hybrid = true;
  }
  change(parent);
  set_unreachable_from(unit, is_behind_gap(unit) || is_torn(unit));
  free_if_unused(former);
}

void PromptUnits::join_siblings(uint32_t unit) {
  Unit& its = units_[unit];
  uint32_t& head = units_[its.parent].first_child;
  if (head == kNoEntry) {
    head = unit;
    its.previous_sibling = unit;
    return;
  }
  const uint32_t last = std::exchange(units_[head].previous_sibling, unit);
  its.previous_sibling = last;
  if (is_checkpoint(unit)) {
    units_[last].next_sibling = unit;
  } else {
    its.next_sibling = std::exchange(head, unit);
  }
}

/// Returns that parent.
uint32_t PromptUnits::leave_parent(uint32_t unit) {
  Unit& its = units_[unit];
  const uint32_t parent = std::exchange(its.parent, kNoEntry);
  if (parent == kNoEntry) return parent;
  const uint32_t next = std::exchange(its.next_sibling, kNoEntry);
  const uint32_t previous = std::exchange(its.previous_sibling, kNoEntry);
  uint32_t& head = units_[parent].first_child;
  if (head == unit) {
    head = next;
  } else {
    units_[previous].next_sibling = next;
  }
  if (head != kNoEntry) units_[next != kNoEntry ? next : head].previous_sibling = previous;
  change(parent);
  return parent;
}

void PromptUnits::adopt(uint32_t unit, uint64_t before) {
  const uint32_t stated = units_[unit].parent;
  if (stated != kNoEntry && !is_vacant(stated)) return;
  const uint32_t found = find(before);
  if (found != kNoEntry && !is_vacant(found)) set_parent(unit, found);
}

bool PromptUnits::has(uint64_t name) {
  const uint32_t unit = find(name);
  return unit != kNoEntry && !is_vacant(unit);
}

std::vector<uint32_t> PromptUnits::checkpoints_at(uint32_t unit) const {
  std::vector<uint32_t> checkpoints;
  const uint32_t head = units_[unit].first_child;
  for (uint32_t child = head; child != kNoEntry && checkpoints.size() < kCheckpointsSeenMax;) {
    child = units_[child].previous_sibling;
    if (!is_checkpoint(child)) break;
    checkpoints.push_back(child);
    if (child == head) break;
  }
  return checkpoints;
}

PromptPosition PromptUnits::position(uint32_t unit) const {
  if (unit == kNoEntry) return {};
  const Unit& its = units_[unit];
  return {its.kind, its.name, its.parent == kNoEntry ? 0 : units_[its.parent].name};
}

bool PromptUnits::is_shared(uint32_t unit) const {
  return has_branches(unit, kBranchesOfShared);
}

bool PromptUnits::has_branches(uint32_t unit, uint32_t count) const {
  uint32_t branches = 0;
  uint32_t child = units_[unit].first_child;
  for (uint32_t seen = 0; child != kNoEntry && seen < kChildrenSeenMax; ++seen) {
    if (!is_checkpoint(child) && ++branches == count) return true;
    child = units_[child].next_sibling;
  }
  return false;
}

bool PromptUnits::has_long_branch(uint32_t unit, size_t count) const {
  uint32_t child = units_[unit].first_child;
  for (uint32_t seen = 0; child != kNoEntry && seen < kChildrenSeenMax; ++seen) {
    if (stored_from(child, count) == count) return true;
    child = units_[child].next_sibling;
  }
  return false;
}

/// The runs or blocks that the unit begins, as far as no gap and no claim lies before them.
size_t PromptUnits::stored_from(uint32_t unit, size_t count_max) const {
  const auto counts = [this](uint32_t each) {
    return !is_vacant(each) && !is_checkpoint(each) && !units_[each].is_claimed;
  };
  if (!counts(unit)) return 0;
  std::vector<uint32_t> found{unit};
  for (size_t i = 0; i < found.size() && found.size() < count_max; ++i) {
    uint32_t child = units_[found[i]].first_child;
    for (uint32_t seen = 0; child != kNoEntry && seen < kChildrenSeenMax; ++seen) {
      if (counts(child)) found.push_back(child);
      child = units_[child].next_sibling;
    }
  }
  return std::min(found.size(), count_max);
}

bool PromptUnits::keeps_parent(uint32_t child, Tier tier, uint32_t list) const {
  const Unit& its = units_[child];
  if (tier == lowest_ && its.puts > 0) return true;
  if (its.unreachable) return false;
  if (tier != kQuotaLists) {
    const auto within = std::span(its.copies).first(static_cast<size_t>(tier) + 1);
    return std::ranges::any_of(within, [](uint16_t copies) { return copies > 0; });
  }
  // Tails and checkpoints have namespaces of their own, so the quota of the runs cannot take them.
  for (uint32_t id = first(child); id != kNoEntry; id = next(id)) {
    if (copies_.is_in(tier, list, id)) return true;
  }
  return false;
}

bool PromptUnits::is_needed(uint32_t unit, Tier tier, uint32_t list,
                            const std::unordered_set<uint32_t>* leaving) const {
  if (tier == lowest_ && units_[unit].puts > 0) return true;
  uint32_t child = units_[unit].first_child;
  for (uint32_t seen = 0; child != kNoEntry && seen < kChildrenSeenMax;) {
    const bool leaves = leaving != nullptr && leaving->contains(child) && units_[child].puts == 0;
    if (!leaves && keeps_parent(child, tier, list)) return true;
    if (tier != lowest_ || !units_[child].is_remembered) ++seen;  // lost_ limits the others
    child = units_[child].next_sibling;
  }
  return child != kNoEntry && tier == lowest_;
}

std::vector<bool> PromptUnits::inner_units(Tier tier) const {
  std::vector<bool> is_inner(units_end_);
  for (uint32_t unit = 0; unit < units_end_; ++unit) {
    is_inner[unit] = !units_[unit].unreachable && is_needed(unit, tier, 0);
  }
  return is_inner;
}

void PromptUnits::change(uint32_t unit) const {
  if (unit == kNoEntry) return;
  for (uint32_t id = first(unit); id != kNoEntry; id = next(id)) changed_(id);
}

// Puts.

uint32_t PromptUnits::reserve(const PromptPosition& position, uint64_t name, Nanos now) {
  if (!position.known()) return kNoEntry;
  const uint32_t unit = unit_at(position);
  Unit& its = units_[unit];
  if (its.reserved == kMembersMax) return kNoEntry;
  const bool is_same_request = its.parent != kNoEntry && segment(its.parent).is_open;
  if (is_vacant(unit)) {
    its.segment = {.is_open = true, .continues = is_same_request || is_checkpoint(unit)};
  }
  ++its.reserved;
  set_claimed(unit, false);
  note_time(unit, now);
  note_put(unit, name, now);
  revive_prefix(unit);
  reconnect(unit);
  return unit;
}

void PromptUnits::release(uint32_t unit) {
  if (unit == kNoEntry) return;
  --units_[unit].reserved;
  free_if_unused(unit);
}

void PromptUnits::begin_put(uint32_t unit) {
  if (unit == kNoEntry || units_[unit].puts++ > 0) return;
  with_puts_.insert(unit);
  change(unit);
  change(parent(unit));
}

void PromptUnits::end_put(uint32_t unit) {
  if (unit == kNoEntry || --units_[unit].puts > 0) return;
  with_puts_.erase(unit);
  change(unit);
  change(parent(unit));
}

bool PromptUnits::is_next_to_put(uint32_t unit) const {
  if (unit == kNoEntry) return false;
  if (units_[unit].puts > 0) return true;
  uint32_t child = units_[unit].first_child;
  for (uint32_t seen = 0; child != kNoEntry && seen < kChildrenSeenMax; ++seen) {
    if (units_[child].puts > 0) return true;
    child = units_[child].next_sibling;
  }
  const auto has_put = [this](uint32_t checkpoint) { return units_[checkpoint].puts > 0; };
  return child != kNoEntry && std::ranges::any_of(checkpoints_at(unit), has_put);
}

std::unordered_set<uint32_t> PromptUnits::prefixes_of_puts() const {
  std::unordered_set<uint32_t> prefixes;
  for (uint32_t unit : with_puts_) {
    while (unit != kNoEntry && prefixes.insert(unit).second) unit = parent(unit);
  }
  return prefixes;
}

std::vector<uint32_t> PromptUnits::ends_before_puts() const {
  const auto is_gap = [this](uint32_t unit) {
    if (unit == kNoEntry || units_[unit].puts > 0) return false;
    return units_[unit].unreachable || units_[unit].members == 0;
  };
  std::vector<uint32_t> ends;
  for (const uint32_t put : with_puts_) {
    uint32_t unit = parent(put);
    if (!is_gap(unit)) continue;
    while (is_gap(unit)) unit = parent(unit);
    if (unit != kNoEntry && units_[unit].puts == 0) ends.push_back(unit);
  }
  return ends;
}

// Objects.

void PromptUnits::join(uint32_t id, const PromptPosition& position, uint64_t bytes) {
  if (!position.known() || of(id) != kNoEntry) return;
  const uint32_t unit = unit_at(position);
  Unit& its = units_[unit];
  if (its.members == kMembersMax) return;
  members_.grow_to(id + 1);
  OptionalId& link = its.members == 0 ? its.first_member : members_[first(unit)].next;
  members_[id] = {OptionalId(unit), link};
  link = OptionalId(id);
  ++its.members;
  its.sectors += static_cast<uint32_t>(bytes / kSectorBytes);
  for (const Tier tier : {Tier::hbm, Tier::dram, Tier::nvme, kQuotaLists}) {
    if (copies_.has(tier, id)) count_copy(tier, id, true);
  }
  if (its.unreachable && on_reach_) on_reach_(id, true);
  changed_(id);
}

bool PromptUnits::same_last_window(uint32_t id, uint32_t other) const {
  if (of(id) == kNoEntry || of(other) == kNoEntry) return false;
  if (!is_checkpoint(of(id)) || !is_checkpoint(of(other))) return false;
  const uint32_t run = parent(of(id));
  if (run == kNoEntry || run != parent(of(other))) return false;
  const uint32_t child = first_reachable_child(run);  // runs and blocks come before checkpoints
  return child == kNoEntry || is_checkpoint(child);
}

void PromptUnits::unlink_member(uint32_t id) {
  OptionalId* link = &units_[of(id)].first_member;
  while (link->get() != id) link = &members_[link->get()].next;
  *link = members_[id].next;
}

void PromptUnits::leave(uint32_t id) {
  const uint32_t unit = of(id);
  if (unit == kNoEntry) return;
  for (const Tier tier : {Tier::hbm, Tier::dram, Tier::nvme, kQuotaLists}) {
    if (copies_.has(tier, id)) count_copy(tier, id, false);
  }
  if (unreachable(id) && on_reach_) on_reach_(id, false);
  unlink_member(id);
  members_[id] = {};
  if (--units_[unit].members == 0) {
    units_[unit].sectors = 0;
    units_[unit].is_claimed = false;
  }
  changed_(id);
  free_if_unused(unit);
}

void PromptUnits::make_first(uint32_t id) {
  unlink_member(id);
  members_[id].next = std::exchange(units_[of(id)].first_member, OptionalId(id));
}

void PromptUnits::count_copy(Tier tier, uint32_t id, bool has_it) {
  if (of(id) == kNoEntry) return;
  Unit& its = units_[of(id)];
  if (tier == kQuotaLists) return change(its.parent);
  if (tier == Tier::nvme && has_it && !its.segment.device) {
    const uint32_t list = copies_.list_of(tier, id);  // a device, or that of pinned objects
    if (list <= UINT8_MAX) its.segment.device = static_cast<uint8_t>(list);
  }
  uint16_t& copies = its.copies[static_cast<size_t>(tier)];
  const bool had_copies = copies > 0;
  copies = static_cast<uint16_t>(has_it ? copies + 1 : copies - 1);
  if (had_copies != (copies > 0)) change(its.parent);
}

void PromptUnits::note_time(uint32_t unit, Nanos time) {
  units_[unit].last_use = std::max(units_[unit].last_use, time);
}

void PromptUnits::follow_window(uint32_t unit, uint32_t before) {
  const uint32_t run = parent(before);
  if (!segment(unit).is_open || !is_checkpoint(before)) return;
  if (run == kNoEntry || run == parent(unit)) return;
  for (const uint32_t block : checkpoints_at(run)) note_time(block, last_use(unit));
}

void PromptUnits::use(uint32_t unit, Nanos time) {
  note_time(unit, time);
  SegmentState& state = segment(unit);
  state.is_open = false;
  if (state.admission == Admission::refused) state.admission = Admission::undecided;
  if (is_torn(unit)) torn_.erase(unit);
  set_unreachable(unit, false);
  set_claimed(unit, false);
}

void PromptUnits::set_claimed(uint32_t unit, bool is_claimed) {
  if (units_[unit].is_claimed == is_claimed) return;
  units_[unit].is_claimed = is_claimed;
  change(unit);
}

bool PromptUnits::is_claimed(uint32_t id, Nanos now) const {
  const uint32_t unit = of(id);
  return unit != kNoEntry && units_[unit].is_claimed && last_use(unit) > now - kClaimLifetime;
}

bool PromptUnits::has_child(uint32_t unit) const {
  const uint32_t head = units_[unit].first_child;
  if (head != kNoEntry && !is_vacant(head)) return true;
  const auto is_stored = [this](uint32_t checkpoint) { return !is_vacant(checkpoint); };
  return std::ranges::any_of(checkpoints_at(unit), is_stored);
}

uint64_t PromptUnits::memory_bytes() const {
  return units_.memory_bytes() + members_.memory_bytes() + buckets_.memory_bytes();
}
}  // namespace terrace
