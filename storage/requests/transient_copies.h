// Objects that are in the arena only while views show them. A local load from NVMe thus lands where
// the GPU reads it, and needs no promotion. The next copy reuses the space. Thread-confined.
#pragma once
#include <functional>
#include <memory>
#include <unordered_map>
#include <vector>

#include "storage/catalog/store_parts.h"

namespace terrace {

class TransientCopies {
 public:
  /// Verified bytes. The copy ends with its last pointer, and pins the object until then.
  using Then = std::function<void(StatusOr<std::shared_ptr<const ArenaSpace>>)>;
  explicit TransientCopies(StoreParts& store) : store_(store) {}

  /// For a pinned object that only NVMe has, while the store is open. Readers at the same time
  /// share one copy. Each counts towards promote_hits, and the second promotes it. `then` runs on a
  /// later turn, with the errors of read_whole(). kResourceExhausted: there is no room, or the
  /// copies have an eighth of the arena.
  Status read(uint32_t id, Then then);
  /// Space for a part of such an object. It counts as a copy until its last pointer ends. Errors:
  /// as read().
  StatusOr<std::shared_ptr<ArenaSpace>> allocate(uint32_t id, uint64_t bytes);
  /// Whether the next read() would promote the object.
  bool would_promote(uint32_t id) const;
  bool has(uint32_t id) const { return copies_.contains(id); }

 private:
  struct Copy;
  StatusOr<std::shared_ptr<ArenaSpace>> find_space(uint32_t id, uint64_t bytes);
  bool worth_dram(uint32_t id) const;
  void answer(const std::shared_ptr<Copy>& copy);
  void count_hit(const Copy& copy);

  StoreParts& store_;
  std::unordered_map<uint32_t, std::weak_ptr<Copy>> copies_;  // by object
  uint64_t bytes_ = 0;
};
}  // namespace terrace
