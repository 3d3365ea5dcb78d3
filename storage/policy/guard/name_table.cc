#include "storage/policy/guard/name_table.h"

#include "base/system/prefetch.h"

namespace terrace {
namespace {
constexpr double kSlotsPerName = 1.75;
constexpr uint64_t kMixingFactor = 0x9E3779B97F4A7C15;
constexpr int kHashBits = 32;
}  // namespace

NameTable::NameTable(uint32_t names_max)
    : slots_(static_cast<size_t>(kSlotsPerName * names_max) + 1) {}

/// The lowest bits of a sample's names are equal, and names may be numbers in sequence.
size_t NameTable::first_slot(uint64_t name) const {
  const uint64_t hash = (name * kMixingFactor) >> kHashBits;
  return (hash * slots_.size()) >> kHashBits;
}

size_t NameTable::slot_of(uint64_t name) const {
  size_t slot = first_slot(name);
  while (slots_[slot].item != kNoItem && slots_[slot].name != name) slot = behind(slot);
  return slot;
}

void NameTable::will_find(uint64_t name) const {
  prefetch_line(&slots_[first_slot(name)]);
}

void NameTable::add(uint64_t name, uint32_t item) {
  slots_[slot_of(name)] = {name, item};
  ++size_;
}

/// A search ends at a free slot, so the names behind this one look for their slots again.
void NameTable::remove(uint64_t name) {
  const size_t freed = slot_of(name);
  slots_[freed] = {};
  --size_;
  for (size_t slot = behind(freed); slots_[slot].item != kNoItem; slot = behind(slot)) {
    const Slot moved = slots_[slot];
    slots_[slot] = {};
    slots_[slot_of(moved.name)] = moved;
  }
}
}  // namespace terrace
