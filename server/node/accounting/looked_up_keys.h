// The keys that a client has lately looked up and found. The fetch that follows is the same request
// for the cache, so it must not count again. Takes 4 bytes a key; when there are too many, it
// forgets the oldest. Loop thread only.
#pragma once
#include <array>
#include <cstdint>
#include <span>

#include "base/chunk_key.h"
#include "base/chunked_array.h"

namespace terrace {

class LookedUpKeys {
 public:
  /// Holds about `keys` keys, at least 16.
  explicit LookedUpKeys(size_t keys = 4096) : set_count_(keys / 16) {}
  void add(NamespaceId ns, const ChunkKey& key) { add(ns, ChunkKeyHash()(key)); }
  void add(NamespaceId ns, uint64_t key_hash);
  /// The same for many keys, and faster.
  void add(NamespaceId ns, std::span<const uint64_t> key_hashes);
  bool contains(NamespaceId ns, const ChunkKey& key) const;
  void remove(NamespaceId ns, const ChunkKey& key);

 private:
  /// 32 bits of each key, the newest first; 0: free. One cache line.
  struct alignas(64) Set {
    std::array<uint32_t, 16> tags{};
  };
  const size_t set_count_;
  ChunkedArray<Set, 256> sets_;  // empty until the first key
};
}  // namespace terrace
