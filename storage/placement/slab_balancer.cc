#include "storage/placement/slab_balancer.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/dram/arena.h"
#include "storage/placement/evictor.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/slab_registry.h"

namespace terrace {
namespace {
constexpr Nanos kAskAgain = milliseconds(20);  // because the search visits every slab
constexpr Nanos kStepPeriod = microseconds(200);
constexpr Nanos kIdlePeriod = milliseconds(5);  // when all remaining objects are in use
constexpr size_t kUsesMax = 1024;               // records, before those of idle domains are removed
constexpr Nanos kForgetPeriod = seconds(1);     // because the removal visits all records

bool is_in_dram(const IndexEntry& entry) {
  return entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked) &&
         entry.resident != kNoEntry;
}
}  // namespace

SlabBalancer::SlabBalancer(StoreParts& store) : store_(store), timer_([this] { step(); }) {}

void SlabBalancer::stop() {
  store_.loop->disarm(&timer_);
}

void SlabBalancer::used(DomainId domain) {
  const Nanos now = store_.loop->now();
  if (uses_.size() >= kUsesMax && now - forgot_ >= kForgetPeriod) forget_idle();
  uses_[static_cast<uint32_t>(domain)].last = now;
}

/// Removes the records of idle domains without slabs. Domains with slabs keep their record, because
/// it tells how long they have been idle.
void SlabBalancer::forget_idle() {
  forgot_ = store_.loop->now();
  const Nanos before = forgot_ - kActiveFor;
  std::erase_if(uses_, [&](const auto& use) {
    return use.second.last < before && store_.arena->holding(DomainId{use.first}).slabs.empty();
  });
}

bool SlabBalancer::active(DomainId domain) const {
  const auto it = uses_.find(static_cast<uint32_t>(domain));
  return it != uses_.end() && store_.loop->now() - it->second.last < kActiveFor;
}

size_t SlabBalancer::held(DomainId domain) const {
  const auto coming =
      std::count_if(moves_.begin(), moves_.end(), [&](const Move& m) { return m.to == domain; });
  return store_.arena->holding(domain).slabs.size() + static_cast<size_t>(coming);
}

size_t SlabBalancer::share() const {
  const Nanos now = store_.loop->now();
  size_t domains = 0;
  for (const auto& [domain, use] : uses_) {
    const bool asks = use.wants && now - use.asked < kActiveFor;
    if (asks || (active(DomainId{domain}) && held(DomainId{domain}) > 0)) ++domains;
  }
  return store_.arena->slab_count() / std::max<size_t>(1, domains);
}

bool SlabBalancer::want(DomainId domain) {
  const Nanos now = store_.loop->now();
  Use& use = uses_[static_cast<uint32_t>(domain)];
  use.asked = now;
  use.wants = true;
  if (store_.closing()) return false;
  // No slab can get new memory before the arena has populated all.
  if (!store_.registry->knows_all()) return true;
  if (std::any_of(moves_.begin(), moves_.end(), [&](const Move& m) { return m.to == domain; })) {
    return true;
  }
  if (now < use.ask_again) return false;
  if (moves_.size() >= kRunningMax) return true;
  const std::optional<uint32_t> slab = choose(domain);
  if (!slab) {
    use.ask_again = now + kAskAgain;
    return false;
  }
  begin(*slab, domain);
  return true;
}

bool SlabBalancer::may_move(uint32_t slab) const {
  const auto rest = resting_.find(slab);
  const bool rests = rest != resting_.end() && store_.loop->now() < rest->second;
  return !rests && !store_.arena->has_withheld(slab);
}

std::optional<uint32_t> SlabBalancer::empty_slab_for(DomainId taker) const {
  const size_t fair = share();
  for (const auto& [domain, holding] : store_.arena->holdings()) {
    if (DomainId{domain} == taker) continue;
    // An active domain within its share may have just got the slab, and not yet used it.
    if (holding.slabs.size() <= fair && active(DomainId{domain})) continue;
    for (uint32_t slab : holding.slabs) {
      if (store_.arena->empty(slab) && may_move(slab)) return slab;
    }
  }
  return std::nullopt;
}

std::optional<uint32_t> SlabBalancer::least_used_of(DomainId victim) const {
  std::optional<uint32_t> best;
  for (uint32_t slab : store_.arena->holding(victim).slabs) {
    if (!may_move(slab)) continue;
    const uint64_t free = store_.arena->slab_free_bytes(slab);
    if (!best || free > store_.arena->slab_free_bytes(*best)) best = slab;
  }
  return best;
}

/// The slab that the taker may have, by the rule in storage/placement/slab_balancer.h.
std::optional<uint32_t> SlabBalancer::choose(DomainId taker) const {
  if (const auto empty = empty_slab_for(taker)) return empty;
  const size_t mine = held(taker);
  if (mine >= share()) return std::nullopt;
  std::optional<uint32_t> richest, idlest;
  size_t most = mine + 1;
  Nanos longest = kActiveFor;
  for (const auto& [number, holding] : store_.arena->holdings()) {
    const DomainId domain{number};
    if (domain == taker) continue;
    const auto use = uses_.find(number);
    const Nanos idle = use == uses_.end() ? Nanos::max() : store_.loop->now() - use->second.last;
    if (holding.slabs.size() > most) {
      if (const auto slab = least_used_of(domain)) {
        richest = slab;
        most = holding.slabs.size();
      }
    }
    if (idle >= longest) {
      if (const auto slab = least_used_of(domain)) {
        idlest = slab;
        longest = idle;
      }
    }
  }
  return richest ? richest : idlest;
}

void SlabBalancer::begin(uint32_t slab, DomainId to) {
  store_.arena->retire(slab);
  start_move(slab, to);
}

void SlabBalancer::start_move(uint32_t slab, DomainId to) {
  Move move;
  move.slab = slab;
  move.to = to;
  move.since = store_.loop->now();
  moves_.push_back(move);
  if (!timer_.armed()) store_.loop->arm(&timer_, move.since);
}

void SlabBalancer::step() {
  if (store_.closing()) return;
  const Nanos now = store_.loop->now();
  renew_next();
  bool more = !stale_.empty();
  bool progress = false;
  for (auto move = moves_.begin(); move != moves_.end();) {
    if (!move->replacing && store_.arena->empty(move->slab)) {
      move->replacing = true;
      store_.registry->replace(move->slab, move->to);
    }
    if (!move->replacing && now - move->since >= kPatience) {
      store_.arena->restore(move->slab);
      resting_[move->slab] = now + kRest;
      store_.metrics.slab_moves_given_up.add();
      move = moves_.erase(move);
      store_.space_changed();
      continue;
    }
    if (!move->replacing) {
      empty(&*move);
      progress |= move->progress;
      more = true;
    }
    ++move;
  }
  if (more) store_.loop->arm(&timer_, now + (progress ? kStepPeriod : kIdlePeriod));
}

/// Evicts the next objects of the slab. The next pass visits again the objects that are in use or
/// being written to NVMe.
void SlabBalancer::empty(Move* move) {
  const std::span<ArenaSpace* const> spaces = store_.arena->spaces_in(move->slab);
  if (move->next >= spaces.size()) {
    move->next = 0;
    move->progress = false;
  }
  std::vector<uint32_t> ids;
  size_t end = std::min(spaces.size(), move->next + kBatch);
  for (size_t i = move->next; i < end; ++i) {
    if (spaces[i]->entry() != kNoEntry) ids.push_back(spaces[i]->entry());
  }
  const size_t before = spaces.size();
  if (move->renews) {
    constexpr uint64_t kCopiedBytesMax = 4 * kMiB;  // in one step
    uint64_t bytes = 0;
    size_t count = 0;
    while (count < ids.size() && bytes < kCopiedBytesMax) {
      bytes += store_.index[ids[count++]].stored_bytes();
    }
    if (count < ids.size()) end = move->next + count;
    ids.resize(count);
    std::erase_if(ids, [this](uint32_t id) { return relocate(id); });
    std::erase_if(ids, [this](uint32_t id) { return !is_in_dram(store_.index[id]); });
  }
  store_.evictor->evict_from_dram(ids, move->to == kNoDomain);
  const size_t gone = before - store_.arena->spaces_in(move->slab).size();
  move->next = end - std::min(gone, end);
  move->progress |= gone > 0;
}

void SlabBalancer::replaced(uint32_t slab) {
  const auto move =
      std::find_if(moves_.begin(), moves_.end(), [&](const Move& m) { return m.slab == slab; });
  if (move == moves_.end()) return;  // the slab was added
  if (move->to != kNoDomain) store_.metrics.slabs_replaced.add();
  moves_.erase(move);
  stale_.erase(slab);
}

void SlabBalancer::renew(DomainId domain) {
  for (const uint32_t slab : store_.arena->holding(domain).slabs) stale_[slab] = domain;
  for (const Move& move : moves_) {
    if (!move.replacing) stale_.try_emplace(move.slab, domain);  // it may return to the domain
  }
  if (!store_.closing() && !timer_.armed()) store_.loop->arm(&timer_, store_.loop->now());
}

/// One at a time, so that the slab that was renewed last has room for the objects of the next.
void SlabBalancer::renew_next() {
  if (stale_.empty() || !moves_.empty() || !store_.registry->knows_all()) return;
  std::erase_if(stale_, [this](const auto& each) {
    return std::ranges::count(store_.arena->holding(each.second).slabs, each.first) == 0;
  });
  const auto next =
      std::ranges::find_if(stale_, [this](const auto& each) { return may_move(each.first); });
  if (next == stale_.end()) return;
  begin(next->first, next->second);
  moves_.back().renews = true;
}

/// Copies an object to other space in DRAM. False: it must be evicted instead, or is in use.
bool SlabBalancer::relocate(uint32_t id) {
  constexpr uint64_t kRelocatedBytesMax = 64 * kMiB;  // the loop copies it at once
  const IndexEntry& entry = store_.index[id];
  if (!is_in_dram(entry) || entry.pins > 0 || entry.stored_bytes() > kRelocatedBytesMax)
    return false;
  const std::shared_ptr<ArenaSpace> from = store_.dram_copy(id);
  if (!from->verified()) return false;
  store_.catalog->pin(id);
  const std::shared_ptr<ArenaSpace> to =
      store_.reclaimer->dram_space(from->domain(), from->bytes(), false);
  store_.catalog->unpin(id);
  if (to == nullptr) return false;
  std::vector<iovec> source, target;
  from->memory(0, from->bytes(), &source);
  uint64_t offset = 0;
  for (const iovec& piece : source) {
    target.clear();
    to->memory(std::exchange(offset, offset + piece.iov_len), piece.iov_len, &target);
    const auto* bytes = static_cast<const std::byte*>(piece.iov_base);
    for (const iovec& run : target) {
      std::memcpy(run.iov_base, std::exchange(bytes, bytes + run.iov_len), run.iov_len);
    }
  }
  store_.catalog->drop_dram(id);
  to->commit(entry.generation);
  store_.catalog->attach_dram(id, to);
  return true;
}

bool SlabBalancer::shed() {
  if (moves_.size() >= kRunningMax || store_.closing()) return false;
  if (const std::optional<uint32_t> slab = store_.arena->retire_unowned()) {
    start_move(*slab, kNoDomain);
    moves_.back().replacing = true;
    store_.registry->replace(*slab, kNoDomain);
    return true;
  }
  const std::optional<uint32_t> slab = slab_to_shed();
  if (!slab) return false;
  begin(*slab, kNoDomain);
  return true;
}

std::optional<uint32_t> SlabBalancer::slab_to_shed() const {
  std::optional<uint32_t> best;
  size_t most = 0;
  for (const auto& [domain, holding] : store_.arena->holdings()) {
    for (uint32_t slab : holding.slabs) {
      if (store_.arena->empty(slab) && may_move(slab)) return slab;
    }
    if (holding.slabs.size() <= most) continue;
    if (const auto slab = least_used_of(DomainId{domain})) {
      best = slab;
      most = holding.slabs.size();
    }
  }
  return best;
}

uint64_t SlabBalancer::shedding_bytes() const {
  uint64_t bytes = 0;
  for (const Move& move : moves_) {
    if (move.to == kNoDomain && store_.arena->retired(move.slab))
      bytes += store_.arena->memory_of(move.slab).size();
  }
  return bytes;
}

void SlabBalancer::stop_shedding() {
  const size_t stay = std::erase_if(moves_, [this](const Move& move) {
    if (move.to != kNoDomain || move.replacing) return false;
    store_.arena->restore(move.slab);
    return true;
  });
  if (stay > 0) store_.space_changed();
}
}  // namespace terrace
