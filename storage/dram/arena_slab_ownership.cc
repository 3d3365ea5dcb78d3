// Which domain owns which slab, and how a slab changes its owner.
#include <algorithm>
#include <string>
#include <utility>

#include "base/check.h"
#include "storage/dram/arena.h"
#include "storage/dram/arena_slab.h"

namespace terrace {

const Arena::Holding& Arena::holding(DomainId domain) const {
  static const Holding nothing;
  const auto it = holdings_.find(static_cast<uint32_t>(domain));
  return it == holdings_.end() ? nothing : it->second;
}

void Arena::claim(uint32_t index, DomainId domain) {
  ArenaSlab& slab = *slabs_[index];
  TERRACE_CHECK(slab.state == ArenaSlab::State::unowned && unowned_.front() == index);
  unowned_.pop_front();
  taken_ += slab.space.capacity_bytes();
  slab.domain = domain;
  slab.memory.claim_word().store(1, std::memory_order_release);
  restore(index);
}

/// Removes the slab from the domain's holding.
void Arena::disown(uint32_t index) {
  ArenaSlab& slab = *slabs_[index];
  const auto it = holdings_.find(static_cast<uint32_t>(slab.domain));
  std::erase(it->second.slabs, index);
  it->second.by_room.erase({slab.space.free_bytes(), index});
  it->second.capacity -= slab.space.capacity_bytes();
  it->second.free -= slab.space.free_bytes();
  if (it->second.slabs.empty()) holdings_.erase(it);
}

/// For a slab that was claimed but not used: it was not exported, and no byte was written.
void Arena::return_untouched(uint32_t index) {
  ArenaSlab& slab = *slabs_[index];
  TERRACE_CHECK(empty(index) && !slab.exported);
  disown(index);
  slab.state = ArenaSlab::State::unowned;
  slab.domain = kNoDomain;
  taken_ -= slab.space.capacity_bytes();
  unowned_.push_front(index);
}

void Arena::retire(uint32_t index) {
  TERRACE_CHECK(slabs_[index]->state == ArenaSlab::State::owned);
  disown(index);
  slabs_[index]->state = ArenaSlab::State::retired;
}

bool Arena::retired(uint32_t slab) const {
  return slabs_[slab]->state == ArenaSlab::State::retired;
}

void Arena::restore(uint32_t index) {
  ArenaSlab& slab = *slabs_[index];
  TERRACE_CHECK(slab.state != ArenaSlab::State::owned);
  slab.state = ArenaSlab::State::owned;
  Holding& held = holdings_[static_cast<uint32_t>(slab.domain)];
  held.slabs.push_back(index);
  held.by_room.emplace(slab.space.free_bytes(), index);
  held.capacity += slab.space.capacity_bytes();
  held.free += slab.space.free_bytes();
}

std::span<ArenaSpace* const> Arena::spaces_in(uint32_t slab) const {
  return slabs_[slab]->spaces;
}

bool Arena::empty(uint32_t slab) const {
  return slabs_[slab]->spaces.empty() && slabs_[slab]->withheld == 0;
}

bool Arena::has_withheld(uint32_t slab) const {
  return slabs_[slab]->withheld > 0;
}

void Arena::replace(uint32_t index, DomainId next) {
  ArenaSlab& slab = *slabs_[index];
  TERRACE_CHECK(slab.state == ArenaSlab::State::retired && empty(index));
  if (next == kNoDomain) {
    const uint64_t bytes = slab.space.capacity_bytes();
    capacity_ -= bytes;
    taken_ -= bytes;
    --slab_count_;
  }
  submit(index, next == kNoDomain ? SlabJob::Work::remove : SlabJob::Work::replace, next);
}

void Arena::submit(uint32_t index, SlabJob::Work work, DomainId next) {
  TERRACE_CHECK(populated());  // the worker has finished with the slab
  ArenaSlab& slab = *slabs_[index];
  slab.state = ArenaSlab::State::replacing;
  slab.work = work;
  slab.domain = kNoDomain;
  slab.epoch = ++epoch_;
  next_owner_.emplace(index, next);
  worker_.submit({index, &slab.memory, work, slab.epoch});
}

std::vector<Arena::Replaced> Arena::replaced() {
  if (next_owner_.empty()) return {};
  std::vector<Replaced> out;
  for (const uint32_t index : worker_.finished()) out.push_back({index, settle_replaced(index)});
  return out;
}

/// True if the slab has memory.
bool Arena::settle_replaced(uint32_t index) {
  ArenaSlab& slab = *slabs_[index];
  slab.exported = false;
  slab.domain = next_owner_.extract(index).mapped();
  if (!slab.memory.mapped()) {
    slab.state = ArenaSlab::State::absent;
    return false;
  }
  if (slab.work == SlabJob::Work::add) {
    const uint64_t bytes = slab.space.capacity_bytes();
    slab.state = ArenaSlab::State::unowned;
    unowned_.push_back(index);
    capacity_ += bytes;
    ++slab_count_;
    return true;
  }
  slab.memory.claim_word().store(1, std::memory_order_release);
  restore(index);
  return true;
}

std::optional<uint32_t> Arena::retire_unowned() {
  if (unowned_.empty()) return std::nullopt;
  const uint32_t index = unowned_.back();
  unowned_.pop_back();
  taken_ += slabs_[index]->space.capacity_bytes();
  slabs_[index]->state = ArenaSlab::State::retired;
  return index;
}

std::optional<SlabAddress> Arena::slab_address_of(const std::byte* address) const {
  if (address < base_ || address >= base_ + slabs_.size() * slab_bytes_) return std::nullopt;
  const auto at = static_cast<uint64_t>(address - base_);
  const auto index = static_cast<uint32_t>(at / slab_bytes_);
  const ArenaSlab& slab = *slabs_[index];
  if (slab.domain == kNoDomain) return std::nullopt;
  return SlabAddress{index, slab.epoch, at % slab_bytes_, slab.domain};
}

StatusOr<SlabDescriptor> Arena::export_slab(uint32_t index) {
  if (index >= slabs_.size()) {
    return error(StatusCode::kInvalidArgument, "export of slab " + std::to_string(index) +
                                                   "; there are " + std::to_string(slabs_.size()));
  }
  ArenaSlab& slab = *slabs_[index];
  if (slab.domain == kNoDomain) {
    return error(StatusCode::kFailedPrecondition,
                 "export of slab " + std::to_string(index) +
                     ", which has no owner: look the address of the bytes up again");
  }
  TERRACE_ASSIGN_OR_RETURN(Fd fd, slab.memory.open_read_only());
  slab.exported = true;
  const std::span<std::byte> data = slab.memory.data();
  return SlabDescriptor{std::move(fd), slab_data_offset(data.size()), data.size(), slab.epoch};
}

bool Arena::exported(uint32_t slab) const {
  return slabs_[slab]->exported;
}
}  // namespace terrace
