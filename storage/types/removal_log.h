// The last copies that were removed from tiers, with time and reason. Administrators use it to find
// out why a key is missing, and misses are counted by reason. New entries overwrite the oldest, so
// its size is limited. Thread-confined.
#pragma once
#include <cstdint>
#include <functional>
#include <vector>

#include "base/chunk_key.h"
#include "base/clock.h"

namespace terrace {

enum class RemovalReason : uint8_t {
  evicted,      // its value was below the price of the tier
  expired,      // its TTL expired
  erased,       // a client erased it
  quarantined,  // its bytes failed a checksum, or its medium failed
  cleared,      // an administrator cleared it
  moved,        // an administrator moved it to another tier
  lost,         // recovery found it unusable
  swept,        // from the shared tier, by the sweeper or by another node's erase
  quota,        // its namespace or tenant was at a limit, and got a new object or namespace
};
inline constexpr size_t kRemovalReasons = 9;
const char* name_of(RemovalReason reason);

struct Removal {
  ChunkKey key;
  NamespaceId ns{};
  Tier tier = Tier::dram;
  RemovalReason reason = RemovalReason::evicted;
  bool last = false;  // no other copy was left on this node
  Nanos at{0};        // by the store's clock
  uint64_t bytes = 0;
  float value = 0;      // of the object when it was removed (storage/policy/eviction_policy.h)
  float price = 0;      // of the tier, if that is the reason
  uint32_t misses = 0;  // misses of the key while this is its newest removal
  Nanos last_miss{0};
};

class RemovalLog {
 public:
  /// Uses about `bytes` when it is full. 0: it remembers nothing.
  explicit RemovalLog(uint64_t bytes);
  void add(const Removal& departure);
  /// The removals of a key, the newest first, at most `limit`.
  std::vector<Removal> of(NamespaceId ns, const ChunkKey& key, size_t limit) const;
  /// The newest removal of a key; null if none is remembered. Valid until the next add().
  Removal* newest(NamespaceId ns, const ChunkKey& key);
  size_t size() const { return ring_.size(); }
  size_t capacity() const { return capacity_; }
  /// add() calls it, also if the log remembers nothing. May be empty.
  std::function<void(const Removal&)> listener;

 private:
  struct Slot {
    Removal what;
    uint64_t before = 0;  // number of the previous entry in the chain; 0: none
  };
  static constexpr uint64_t kBytesEach = sizeof(Slot) + sizeof(uint64_t);
  /// Limits the length of a search; older entries of a chain are not found.
  static constexpr int kStepsMax = 64;
  size_t head_of(NamespaceId ns, const ChunkKey& key) const;
  /// Null if the entry was overwritten; then all before it were, too.
  const Slot* slot(uint64_t number) const;
  template <class Visit>
  void walk(NamespaceId ns, const ChunkKey& key, const Visit& visit) const;

  const size_t capacity_;
  /// Part of the hash: clients choose keys, and must not be able to put many into one chain.
  const uint64_t secret_;
  std::vector<Slot> ring_;       // entry n is at (n - 1) % capacity
  std::vector<uint64_t> heads_;  // by hash: number of the chain's newest entry
  uint64_t count_ = 0;           // entries added so far
};
}  // namespace terrace
