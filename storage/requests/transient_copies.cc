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

Status TransientCopies::read(uint32_t id, Then then) {
  if (const auto found = copies_.find(id); found != copies_.end()) {
    const std::shared_ptr<Copy> copy = found->second.lock();
    copy->waiting.push_back(std::move(then));
    copy->shared = true;
    if (copy->result) store_.later([this, copy] { answer(copy); });
    return ok_status();
  }
  const IndexEntry& entry = store_.index[id];
  std::shared_ptr<ArenaSpace> space;
  if (bytes_ + entry.stored_bytes() <= store_.arena->capacity_bytes() / 8) {
    space = store_.reclaimer->dram_space(store_.domains.of(entry.ns), entry.stored_bytes(), false);
  }
  if (space == nullptr) return error(StatusCode::kResourceExhausted, "no room in dram: fetch it");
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
  if (store_.prices->worth(copy.id, Tier::dram, store_.prices->dram(copy.space->domain()))) {
    store_.promoter->attach(copy.id, copy.space);
    copies_.erase(copy.id);  // if the DRAM copy turns out damaged, the next reader must not get it
  } else {
    store_.metrics.promotions_unworthy.add();
  }
}
}  // namespace terrace
