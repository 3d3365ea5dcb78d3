#include "storage/index/index.h"

#include <algorithm>
#include <array>
#include <bit>
#include <utility>

#include "base/check.h"
#include "base/system/prefetch.h"

namespace terrace {
namespace {
const uint64_t kOtherPartMask = other_part_name(0);
constexpr size_t kPrefetchedTogether = 128;

uint64_t name_in_index(const IndexEntry& entry) {
  return block_name(entry.ns, entry.key);
}
}  // namespace

uint64_t Index::hash_of(NamespaceId ns, const ChunkKey& key) {
  return hash_of(block_name(ns, key));
}

/// The two parts of a chunk share a bucket, because a search for one usually follows the other.
uint64_t Index::hash_of(uint64_t name) {
  uint64_t z = std::min(name, name ^ kOtherPartMask);
  z = (z ^ (z >> 30)) * 0xBF58476D1CE4E5B9u;  // raw object keys may not be uniform
  z = (z ^ (z >> 27)) * 0x94D049BB133111EBu;
  return z ^ (z >> 31);
}

uint32_t Index::bucket_of(uint64_t hash) const {
  const auto low = static_cast<uint32_t>(hash);
  const uint32_t wide = low & (2 * mask_ + 1);
  return wide < buckets_used_ ? wide : low & mask_;
}

void Index::reserve(uint32_t count) {
  if (buckets_used_ > 0 || count == 0) return;
  entries_.reserve(count);
  buckets_used_ = std::bit_ceil(count);
  mask_ = buckets_used_ - 1;
  buckets_.reserve(buckets_used_);
  buckets_.grow_to(buckets_used_);
}

uint32_t Index::find(NamespaceId ns, const ChunkKey& key) const {
  if (buckets_used_ == 0) return kNoEntry;
  uint32_t id = buckets_[bucket_of(hash_of(ns, key))] - 1;  // 0 - 1 is kNoEntry
  while (id != kNoEntry) {
    const IndexEntry& entry = entries_[id];
    if (entry.ns == ns && entry.key == key) return id;
    id = entry.chain;
  }
  return kNoEntry;
}

uint32_t Index::find_by_name(uint64_t name) const {
  if (buckets_used_ == 0) return kNoEntry;
  uint32_t id = buckets_[bucket_of(hash_of(name))] - 1;
  while (id != kNoEntry && name_in_index(entries_[id]) != name) {
    id = entries_[id].chain;
  }
  return id;
}

std::vector<uint32_t> Index::find_all(NamespaceId ns, std::span<const ChunkKey> keys) const {
  std::vector<uint64_t> names(keys.size());
  for (size_t i = 0; i < keys.size(); ++i) names[i] = block_name(ns, keys[i]);
  std::vector<uint32_t> ids = find_all(names);
  for (size_t i = 0; i < keys.size(); ++i) {
    if (ids[i] == kNoEntry) continue;
    const IndexEntry& entry = entries_[ids[i]];
    // Objects can share their short name.
    if (entry.ns != ns || entry.key != keys[i]) ids[i] = find(ns, keys[i]);
  }
  return ids;
}

std::vector<uint32_t> Index::find_all(std::span<const uint64_t> names) const {
  std::vector<uint32_t> ids(names.size());
  for (size_t first = 0; first < names.size(); first += kPrefetchedTogether) {
    const size_t count = std::min<size_t>(kPrefetchedTogether, names.size() - first);
    find_together(names.subspan(first, count), std::span(ids).subspan(first, count));
  }
  return ids;
}

void Index::prefetch(NamespaceId ns, std::span<const ChunkKey> keys) const {
  std::array<uint64_t, kPrefetchedTogether> names{};
  std::array<uint32_t, kPrefetchedTogether> ids{};
  for (size_t first = 0; first < keys.size(); first += names.size()) {
    const size_t count = std::min(names.size(), keys.size() - first);
    for (size_t i = 0; i < count; ++i) names[i] = block_name(ns, keys[first + i]);
    find_together(std::span(names).first(count), std::span(ids).first(count));
  }
}

/// For at most kPrefetchedTogether names.
void Index::find_together(std::span<const uint64_t> names, std::span<uint32_t> ids) const {
  std::ranges::fill(ids, kNoEntry);
  if (buckets_used_ == 0) return;
  std::array<uint32_t, kPrefetchedTogether> walking{};  // indices of names
  size_t count = names.size();
  for (uint32_t i = 0; i < count; ++i) {
    walking[i] = i;
    ids[i] = bucket_of(hash_of(names[i]));  // an entry of its chain later
    prefetch_line(&buckets_[ids[i]]);
  }
  // Each pass takes all chains one step further, until they reach their names or end.
  for (bool in_bucket = true; count > 0; in_bucket = false) {
    for (const uint32_t name : std::span(walking).first(std::exchange(count, 0))) {
      uint32_t& id = ids[name];
      if (!in_bucket && name_in_index(entries_[id]) == names[name]) continue;
      id = in_bucket ? buckets_[id] - 1 : entries_[id].chain;
      if (id == kNoEntry) continue;
      const auto* const entry = reinterpret_cast<const char*>(&entries_[id]);
      prefetch_line(entry);
      prefetch_line(entry + sizeof(IndexEntry) - 1);  // an entry is longer than a cache line
      walking[count++] = name;
    }
  }
}

/// Buckets split in their order, so the entries of the next ones can load meanwhile.
void Index::prefetch_splits(uint32_t bucket) const {
  constexpr uint32_t kDepth = 3;  // entries of a chain
  constexpr uint32_t kSplitsPerEntry = 2;
  for (uint32_t depth = 0; depth < kDepth; ++depth) {
    uint32_t id = buckets_[(bucket + (kDepth - depth) * kSplitsPerEntry) & mask_] - 1;
    for (uint32_t step = 0; step < depth && id != kNoEntry; ++step) id = entries_[id].chain;
    if (id == kNoEntry) continue;
    prefetch_line(&entries_[id].key);
    prefetch_line(&entries_[id].chain);
  }
}

void Index::split_one() {
  buckets_.grow_to(buckets_used_ + 1);
  if (buckets_used_ == 2 * mask_ + 2) mask_ = 2 * mask_ + 1;
  const uint32_t fresh = buckets_used_++;
  if (fresh == 0) return;
  const uint32_t old = fresh & mask_;
  prefetch_splits(old);
  uint32_t id = buckets_[old] - 1;
  buckets_[old] = 0;
  while (id != kNoEntry) {
    IndexEntry& entry = entries_[id];
    const uint32_t next = entry.chain;
    const uint32_t bucket = bucket_of(hash_of(entry.ns, entry.key));
    entry.chain = buckets_[bucket] - 1;
    buckets_[bucket] = id + 1;
    id = next;
  }
}

uint32_t Index::insert(NamespaceId ns, const ChunkKey& key) {
  if (count_ >= buckets_used_) split_one();
  uint32_t id = free_;
  if (id != kNoEntry) {
    free_ = entries_[id].chain;
  } else {
    TERRACE_CHECK(ids_end_ < kNoEntry - 1);
    id = ids_end_++;
    entries_.grow_to(ids_end_);
  }
  IndexEntry& entry = entries_[id];
  entry = IndexEntry();
  entry.key = key;
  entry.ns = ns;
  entry.set(IndexEntry::used);
  uint32_t& head = buckets_[bucket_of(hash_of(ns, key))];
  entry.chain = head - 1;
  head = id + 1;
  ++count_;
  return id;
}

void Index::unlink(uint32_t id) {
  IndexEntry& entry = entries_[id];
  TERRACE_CHECK(entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked));
  uint32_t& head = buckets_[bucket_of(hash_of(entry.ns, entry.key))];
  if (head == id + 1) {
    head = entry.chain + 1;
  } else {
    uint32_t at = head - 1;
    while (entries_[at].chain != id) {
      at = entries_[at].chain;
      TERRACE_CHECK(at != kNoEntry);
    }
    entries_[at].chain = entry.chain;
  }
  entry.chain = kNoEntry;
  entry.set(IndexEntry::unlinked);
  --count_;
}

void Index::release(uint32_t id) {
  IndexEntry& entry = entries_[id];
  TERRACE_CHECK(entry.has(IndexEntry::unlinked) && entry.pins == 0);
  clear_extents(id);
  entry = IndexEntry();
  entry.chain = free_;
  free_ = id;
}

IndexEntry* Index::same(uint32_t id, uint64_t generation) {
  IndexEntry& entry = entries_[id];
  const bool visible = entry.has(IndexEntry::used) && !entry.has(IndexEntry::unlinked);
  return visible && entry.generation == generation ? &entry : nullptr;
}

void Index::set_extents(uint32_t id, std::span<const Extent> extents) {
  TERRACE_CHECK(!extents.empty());
  clear_extents(id);
  entries_[id].first_extent = extents[0];
  if (extents.size() > 1) more_[id].assign(extents.begin(), extents.end());
}

std::span<const Extent> Index::extents(uint32_t id) const {
  const Extent& first = entries_[id].first_extent;
  if (first.blocks == 0) return {};
  if (!more_.empty()) {
    if (auto it = more_.find(id); it != more_.end()) return it->second;
  }
  return {&first, 1};
}

void Index::clear_extents(uint32_t id) {
  if (!more_.empty()) more_.erase(id);
  entries_[id].first_extent = Extent();
}

uint64_t Index::memory_bytes() const {
  uint64_t bytes = entries_.memory_bytes() + buckets_.memory_bytes();
  for (const auto& [id, extents] : more_) bytes += 64 + extents.capacity() * sizeof(Extent);
  return bytes;
}
}  // namespace terrace
