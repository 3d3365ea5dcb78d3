// Stores many raw objects of 4 KiB in batches, and reads them back to compare them. An object's key
// and bytes follow from its number. Single-threaded.
#pragma once
#include <span>
#include <vector>

#include "base/system/buffer.h"
#include "tools/evaluation/bench/session.h"

namespace terrace {

class SmallObjects {
 public:
  static constexpr uint64_t kBytes = 4096;
  static constexpr uint32_t kBatch = 128;  // objects per put

  /// Opens a new session; the objects stay. `depth`: the number of puts in flight, each of kBatch
  /// objects. It must be the same in every call.
  Status open(const NodeAccess& node, uint32_t depth);
  /// Stores the objects [0, count). Shows a progress bar if `visible`.
  StatusOr<LoopResult> store(uint64_t count, Durability durability, bool visible);
  /// The keys of all stored objects, in order.
  std::span<const ChunkKey> keys() const { return keys_; }
  /// Fetches `samples` random objects, compares every byte, and adds the bytes from each tier to
  /// `tier_bytes`. kDataLoss: the message names the object that differs.
  Status compare(uint64_t samples, std::array<uint64_t, kTierCount>* tier_bytes);
  BenchSession& session() { return session_; }
  /// Opens the objects' namespace with another client.
  static StatusOr<NamespaceId> open_namespace(Client* client);

 private:
  StatusOr<OpId> put_batch(uint64_t first, uint64_t count, uint32_t slot, Durability durability);
  uint64_t seed_of(uint64_t object) const { return run_ ^ (object * 0x9E3779B97F4A7C15u); }

  const uint64_t run_ = random_run();
  uint32_t depth_ = 0;
  AlignedBuffer memory_;  // a batch for every put in flight
  std::vector<ChunkKey> keys_;
  BenchSession session_;
};
}  // namespace terrace
