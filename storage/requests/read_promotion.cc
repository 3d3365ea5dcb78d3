#include "storage/requests/read_promotion.h"

#include <algorithm>
#include <cstring>
#include <utility>

#include "storage/catalog/object_io.h"
#include "storage/catalog/tier_prices.h"
#include "storage/dram/arena.h"
#include "storage/placement/promoter.h"
#include "storage/placement/reclaimer.h"

namespace terrace {
namespace {
constexpr uint64_t kPartComingIn = 4;  // promotions in progress use at most a quarter of the arena
}  // namespace

std::unique_ptr<ReadPromotion> ReadPromotion::begin(StoreParts& store, uint32_t id,
                                                    std::span<const std::byte> header,
                                                    const ObjectLayout& layout, bool demanded) {
  IndexEntry& entry = store.index[id];
  const uint32_t hits = store.config.promote_hits;
  const bool often = hits > 0 && uint32_t{entry.nvme_hits} + 1 >= hits;
  const bool free = entry.resident == kNoEntry && !entry.has(IndexEntry::moving_up) &&
                    !entry.has(IndexEntry::unlinked);
  if (!(often || demanded) || !free || layout.units() == 0) return nullptr;
  const uint64_t coming = store.promoter->incoming_bytes + entry.stored_bytes();
  if (coming > store.arena->capacity_bytes() / kPartComingIn) return nullptr;
  const DomainId domain = store.domains.of(entry.ns);
  const double price = store.prices->dram(domain);
  if (!demanded && !store.prices->worth(id, Tier::dram, price)) {
    store.metrics.promotions_unworthy.add();
    return nullptr;
  }
  std::shared_ptr<ArenaSpace> space =
      store.reclaimer->dram_space(domain, entry.stored_bytes(), false);
  if (space == nullptr) return nullptr;
  space->mark_filling();
  clear_padding(*space, layout);
  std::unique_ptr<ReadPromotion> promotion(
      new ReadPromotion(store, id, std::move(space), layout.units()));
  promotion->copy(0, header);
  return promotion;
}

ReadPromotion::ReadPromotion(StoreParts& store, uint32_t id, std::shared_ptr<ArenaSpace> space,
                             uint32_t units)
    : store_(store), id_(id), space_(std::move(space)), states_(units), missing_(units) {
  store_.index[id_].set(IndexEntry::moving_up);
  store_.promoter->incoming_bytes += space_->bytes();
}

ReadPromotion::~ReadPromotion() {
  store_.promoter->incoming_bytes -= space_->bytes();
  if (missing_ == 0) return;
  store_.index[id_].clear(IndexEntry::moving_up);
  store_.metrics.promotions_abandoned.add();
  store_.promoter->arrived(id_, error(StatusCode::kUnavailable, "its reader left: try again"));
}

uint32_t ReadPromotion::count(Units units, State state) const {
  const auto first = states_.begin() + units.first;
  return static_cast<uint32_t>(std::count(first, first + units.count, state));
}

bool ReadPromotion::claim(Units units) {
  if (count(units, State::missing) != units.count) return false;
  std::fill_n(states_.begin() + units.first, units.count, State::claimed);
  ++claims_;
  return true;
}

void ReadPromotion::copy(uint64_t offset, std::span<const std::byte> bytes) {
  std::vector<iovec> memory;
  space_->memory(offset, bytes.size(), &memory);
  for (const iovec& run : memory) {
    std::memcpy(run.iov_base, bytes.data(), run.iov_len);
    bytes = bytes.subspan(run.iov_len);
  }
}

void ReadPromotion::settle(Units units, bool arrived) {
  --claims_;
  failed_ |= !arrived;
  if (arrived) {
    std::fill_n(states_.begin() + units.first, units.count, State::arrived);
    missing_ -= units.count;
  }
  if (missing_ == 0) finish();
  for (Waiter& waiter : waiters_) {
    if (failed_ || has(waiter.units)) store_.later(std::exchange(waiter.then, nullptr));
  }
  std::erase_if(waiters_, [](const Waiter& waiter) { return !waiter.then; });
}

void ReadPromotion::wait(Units units, std::function<void()> then) {
  waiters_.push_back({units, std::move(then)});
}

ReadPromotion::Units ReadPromotion::lacking() const {
  const auto first = std::find_if(states_.begin(), states_.end(),
                                  [](State state) { return state != State::arrived; });
  const auto end = std::find_if(first, states_.end(), [&](State state) { return state != *first; });
  return {static_cast<uint32_t>(first - states_.begin()), static_cast<uint32_t>(end - first)};
}

void ReadPromotion::finish() {
  IndexEntry& entry = store_.index[id_];
  entry.clear(IndexEntry::moving_up);
  const bool wanted = !entry.has(IndexEntry::unlinked) && entry.resident == kNoEntry;
  if (wanted) store_.promoter->attach(id_, space_);
  store_.promoter->arrived(id_, wanted ? ok_status() : Status(StatusCode::kNotFound));
}
}  // namespace terrace
