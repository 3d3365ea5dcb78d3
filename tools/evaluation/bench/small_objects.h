// Stores many raw objects of 4 KiB in batches, and reads them back to compare them. An object's key
// and bytes follow from its number. Single-threaded.
#pragma once
#include <memory>
#include <span>
#include <vector>

#include "base/system/buffer.h"
#include "tools/evaluation/bench/session.h"

namespace terrace {

class SmallObjects {
 public:
  static constexpr uint64_t kBytes = 4096;
  static constexpr uint32_t kBatch = 128;  // objects per put

  /// `depth`: the number of puts in flight, each of kBatch objects.
  static StatusOr<std::unique_ptr<SmallObjects>> open(const Globals& globals, uint32_t connections,
                                                      uint32_t depth);
  /// Stores the objects [0, count). Shows a progress bar if `visible`.
  StatusOr<LoopResult> store(uint64_t count, Durability durability, bool visible);
  /// The keys of all stored objects, in order.
  std::span<const ChunkKey> keys() const { return keys_; }
  /// Fetches `samples` random objects, chosen by `seed`, and compares every byte. kDataLoss: the
  /// message names the object that differs.
  StatusOr<LoopResult> compare(uint64_t samples, uint64_t seed);
  BenchSession& session() { return *session_; }
  /// Opens the objects' namespace with another client.
  static StatusOr<NamespaceId> open_namespace(Client* client);
  /// Ends the session and opens a new one with the node of `globals`.
  Status reconnect(const Globals& globals);

 private:
  SmallObjects(uint32_t connections, uint32_t depth)
      : connections_(connections), depth_(depth), run_(random_run()) {}
  StatusOr<OpId> put_batch(uint64_t first, uint64_t count, uint32_t slot, Durability durability);
  std::span<std::byte> memory_of(uint32_t slot);
  uint64_t seed_of(uint64_t object) const { return run_ ^ (object * 0x9E3779B97F4A7C15u); }

  static Fingerprint fingerprint();
  const uint32_t connections_;
  const uint32_t depth_;
  const uint64_t run_;
  AlignedBuffer memory_;  // a batch for every put in flight
  std::vector<ChunkKey> keys_;
  std::unique_ptr<BenchSession> session_;
};
}  // namespace terrace
