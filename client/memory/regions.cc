#include "client/memory/regions.h"

#include <algorithm>
#include <string>

#include "base/check.h"

namespace terrace {
namespace {

std::string name_of(RegionId region) {
  return "region " + std::to_string(static_cast<uint64_t>(region));
}
}  // namespace

void MemoryTable::add(RegionId region, std::span<std::byte> memory, ChecksumDevice* device) {
  const std::lock_guard lock(mutex_);
  regions_[region] = {memory, device};
}

Status MemoryTable::begin_remove(RegionId region) {
  const std::lock_guard lock(mutex_);
  const auto found = regions_.find(region);
  if (found == regions_.end() || found->second.removing) {
    return error(StatusCode::kNotFound, name_of(region) + " is not registered");
  }
  if (found->second.uses > 0) {
    return error(StatusCode::kFailedPrecondition, name_of(region) + " is used by " +
                                                      std::to_string(found->second.uses) +
                                                      " operations in flight");
  }
  found->second.removing = true;
  return ok_status();
}

void MemoryTable::keep(RegionId region) {
  const std::lock_guard lock(mutex_);
  regions_[region].removing = false;
}

void MemoryTable::remove(RegionId region) {
  const std::lock_guard lock(mutex_);
  regions_.erase(region);
}

size_t MemoryTable::size() const {
  const std::lock_guard lock(mutex_);
  return regions_.size();
}

std::vector<RegionId> MemoryTable::ids() const {
  const std::lock_guard lock(mutex_);
  std::vector<RegionId> all;
  all.reserve(regions_.size());
  for (const auto& [region, entry] : regions_) all.push_back(region);
  return all;
}

StatusOr<MemoryTable::Entry> MemoryTable::begin_use(RegionId region) {
  const std::lock_guard lock(mutex_);
  const auto found = regions_.find(region);
  if (found == regions_.end() || found->second.removing) {
    return error(StatusCode::kInvalidArgument, name_of(region) + " is not registered");
  }
  ++found->second.uses;
  return found->second;
}

void MemoryTable::end_use(RegionId region) {
  const std::lock_guard lock(mutex_);
  const auto found = regions_.find(region);
  TERRACE_CHECK(found != regions_.end() && found->second.uses > 0);
  --found->second.uses;
}

RegionUses::RegionUses(RegionUses&& other) noexcept
    : table_(other.table_), uses_(std::move(other.uses_)), device_(other.device_) {
  other.uses_.clear();
}

const RegionUses::Use* RegionUses::find(RegionId region) const {
  const auto it =
      std::lower_bound(uses_.begin(), uses_.end(), region,
                       [](const Use& use, RegionId wanted) { return use.region < wanted; });
  return it != uses_.end() && it->region == region ? &*it : nullptr;
}

Status RegionUses::add(const RemoteSpan& span) {
  const Use* use = find(span.region);
  if (use == nullptr) {
    TERRACE_ASSIGN_OR_RETURN(const MemoryTable::Entry entry, table_->begin_use(span.region));
    const auto it =
        std::lower_bound(uses_.begin(), uses_.end(), span.region,
                         [](const Use& u, RegionId wanted) { return u.region < wanted; });
    use = &*uses_.insert(it, {span.region, entry.memory});
    if (uses_.size() == 1) device_ = entry.device;
    if (device_ != entry.device) {
      return error(StatusCode::kInvalidArgument,
                   name_of(span.region) + " and an earlier one are in different kinds of memory");
    }
  }
  if (span.length > use->memory.size() || span.offset > use->memory.size() - span.length) {
    return error(StatusCode::kInvalidArgument, "a span of " + std::to_string(span.length) +
                                                   " bytes at " + std::to_string(span.offset) +
                                                   " of " + name_of(span.region) + ", which has " +
                                                   std::to_string(use->memory.size()) + " bytes");
  }
  return ok_status();
}

void RegionUses::release() {
  for (const Use& use : uses_) table_->end_use(use.region);
  uses_.clear();
}

std::span<std::byte> RegionUses::at(const RemoteSpan& span) const {
  const Use* use = find(span.region);
  if (use == nullptr || span.length > use->memory.size() ||
      span.offset > use->memory.size() - span.length) {
    return {};
  }
  return use->memory.subspan(span.offset, span.length);
}
}  // namespace terrace
