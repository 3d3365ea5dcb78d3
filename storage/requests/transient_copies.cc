#include "storage/requests/transient_copies.h"

#include <optional>
#include <utility>

#include "base/check.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/placement/promoter.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/whole_read.h"

namespace terrace {

struct TransientCopies::Copy {
  Copy(TransientCopies* its_owner, uint32_t its_id, std::shared_ptr<ArenaSpace> its_space)
      : owner(its_owner), id(its_id), space(std::move(its_space)) {
    owner->bytes_ += space->bytes();
    owner->store_.catalog->pin(id);
  }
  Copy(const Copy&) = delete;
  Copy& operator=(const Copy&) = delete;
  ~Copy() {
    owner->bytes_ -= space->bytes();
    owner->copies_.erase(id);
    owner->store_.catalog->unpin(id);
  }
  TransientCopies* const owner;
  const uint32_t id;
  const std::shared_ptr<ArenaSpace> space;
  std::optional<Status> result;
  std::vector<Then> waiting;
  bool shared = false;
};

StatusOr<std::shared_ptr<ArenaSpace>> TransientCopies::find_space(uint32_t id, uint64_t bytes) {
  std::shared_ptr<ArenaSpace> space;
  if (bytes_ + bytes <= store_.arena->capacity_bytes() / 8)
    space = store_.reclaimer->dram_space(store_.domains.of(store_.index[id].ns), bytes, false);
  if (space == nullptr) return error(StatusCode::kResourceExhausted, "no room in dram: fetch it");
  return space;
}

StatusOr<std::shared_ptr<ArenaSpace>> TransientCopies::allocate(uint32_t id, uint64_t bytes) {
  TERRACE_ASSIGN_OR_RETURN(const auto space, find_space(id, bytes));
  space->mark_filling();
  bytes_ += bytes;
  return std::shared_ptr<ArenaSpace>(space.get(),
                                     [this, space, bytes](ArenaSpace*) { bytes_ -= bytes; });
}

bool TransientCopies::worth_dram(uint32_t id) const {
  const DomainId domain = store_.domains.of(store_.index[id].ns);
  return store_.prices->worth(id, Tier::dram, store_.prices->dram(domain));
}

bool TransientCopies::would_promote(uint32_t id) const {
  const uint32_t hits = store_.config.promote_hits;
  return hits > 0 && uint32_t{store_.index[id].nvme_hits} + 1 >= hits && worth_dram(id);
}

Status TransientCopies::read(uint32_t id, Then then) {
  if (const auto found = copies_.find(id); found != copies_.end()) {
    const std::shared_ptr<Copy> copy = found->second.lock();
    copy->waiting.push_back(std::move(then));
    copy->shared = true;
    if (copy->result) store_.later([this, copy] { answer(copy); });
    return ok_status();
  }
  TERRACE_ASSIGN_OR_RETURN(auto space, find_space(id, store_.index[id].stored_bytes()));
  const auto copy = std::make_shared<Copy>(this, id, space);
  copy->waiting.push_back(std::move(then));
  copies_[id] = copy;
  TERRACE_CHECK(store_.gate.enter());
  read_whole(store_, id, std::move(space), IoPriority::foreground, [this, copy](Status result) {
    copy->result = std::move(result);
    answer(copy);
    store_.gate.leave();
  });
  return ok_status();
}

void TransientCopies::answer(const std::shared_ptr<Copy>& copy) {
  const Status result = copy->result.value_or(StatusCode::kInternal);
  for (const Then& then : std::exchange(copy->waiting, {})) {
    if (!result.ok()) {
      then(result);
      continue;
    }
    count_hit(*copy);
    then(std::shared_ptr<const ArenaSpace>(copy, copy->space.get()));
  }
}

void TransientCopies::count_hit(const Copy& copy) {
  IndexEntry& entry = store_.index[copy.id];
  if (entry.resident != kNoEntry || entry.has(IndexEntry::moving_up) ||
      entry.has(IndexEntry::unlinked))
    return;
  if (entry.nvme_hits < UINT8_MAX) ++entry.nvme_hits;
  if (store_.config.promote_hits == 0 ||
      (entry.nvme_hits < store_.config.promote_hits && !copy.shared))
    return;
  if (worth_dram(copy.id)) {
    store_.promoter->attach(copy.id, copy.space);
    copies_.erase(copy.id);  // if the DRAM copy turns out damaged, the next reader must not get it
  } else {
    store_.metrics.promotions_unworthy.add();
  }
}
}  // namespace terrace
