// Finds the item of a shadow cache by its object's name, usually in one cache line.
// Thread-confined.
#pragma once
#include <cstddef>
#include <cstdint>
#include <vector>

namespace terrace {

class NameTable {
 public:
  static constexpr uint32_t kNoItem = ~uint32_t{0};

  /// The table must never have more than `names_max` names. It takes 21 bytes for each.
  explicit NameTable(uint32_t names_max);
  /// kNoItem: the table does not have the name.
  uint32_t find(uint64_t name) const { return slots_[slot_of(name)].item; }
  /// A hint that find() follows for this name.
  void will_find(uint64_t name) const;
  /// The table must not have the name.
  void add(uint64_t name, uint32_t item);
  /// The table must have the name.
  void remove(uint64_t name);
  uint32_t size() const { return size_; }
  uint64_t memory_bytes() const { return slots_.size() * sizeof(Slot); }

 private:
  struct [[gnu::packed]] Slot {
    uint64_t name = 0;
    uint32_t item = kNoItem;
  };
  size_t first_slot(uint64_t name) const;
  size_t behind(size_t slot) const { return slot + 1 == slots_.size() ? 0 : slot + 1; }
  /// The slot that has the name, or else the free one that would get it.
  size_t slot_of(uint64_t name) const;

  std::vector<Slot> slots_;  // open addressing with linear probing
  uint32_t size_ = 0;
};
}  // namespace terrace
