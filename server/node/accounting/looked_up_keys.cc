#include "server/node/accounting/looked_up_keys.h"

#include <algorithm>

#include "base/system/prefetch.h"

namespace terrace {
namespace {

struct KeyPlace {
  uint32_t set = 0;
  uint32_t tag = 0;
};

/// Keys are digests, so their bits are uniform.
KeyPlace place_of(NamespaceId ns, uint64_t hash, size_t sets) {
  const uint32_t tag = static_cast<uint32_t>(hash >> 32) ^ static_cast<uint32_t>(ns);
  return {static_cast<uint32_t>(hash % sets), std::max(tag, uint32_t{1})};
}
}  // namespace

void LookedUpKeys::add(NamespaceId ns, uint64_t key_hash) {
  sets_.grow_to(static_cast<uint32_t>(set_count_));
  const KeyPlace place = place_of(ns, key_hash, set_count_);
  auto& tags = sets_[place.set].tags;
  // Moves the newer ones back by one, up to the key's former place or the last one.
  auto* const former = std::find(tags.begin(), tags.end() - 1, place.tag);
  std::copy_backward(tags.begin(), former, former + 1);
  tags.front() = place.tag;
}

void LookedUpKeys::add(NamespaceId ns, std::span<const uint64_t> key_hashes) {
  constexpr size_t kAhead = 16;  // keys whose cache misses overlap
  if (sets_.size() == 0) sets_.reserve(static_cast<uint32_t>(set_count_));
  sets_.grow_to(static_cast<uint32_t>(set_count_));
  for (size_t i = 0; i < key_hashes.size() + kAhead; ++i) {
    if (i < key_hashes.size()) prefetch_line(&sets_[place_of(ns, key_hashes[i], set_count_).set]);
    if (i >= kAhead) add(ns, key_hashes[i - kAhead]);
  }
}

bool LookedUpKeys::contains(NamespaceId ns, const ChunkKey& key) const {
  if (sets_.size() == 0) return false;
  const KeyPlace place = place_of(ns, ChunkKeyHash()(key), set_count_);
  const auto& tags = sets_[place.set].tags;
  return std::find(tags.begin(), tags.end(), place.tag) != tags.end();
}

void LookedUpKeys::remove(NamespaceId ns, const ChunkKey& key) {
  if (sets_.size() == 0) return;
  const KeyPlace place = place_of(ns, ChunkKeyHash()(key), set_count_);
  auto& tags = sets_[place.set].tags;
  const auto last = std::remove(tags.begin(), tags.end(), place.tag);
  std::fill(last, tags.end(), 0);
}
}  // namespace terrace
