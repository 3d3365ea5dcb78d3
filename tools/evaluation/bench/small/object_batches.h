// The same bytes stored and fetched as objects of different shapes: whole chunks, or batches of
// small objects. One operation moves one batch. Single-threaded.
#pragma once
#include <span>
#include <string>
#include <vector>

#include "tools/evaluation/bench/session.h"

namespace terrace {

/// How the bytes of one operation are divided into objects, and how the engine's memory holds them.
struct BatchShape {
  enum class Memory {
    together,   // each object is one run of bytes
    fragments,  // one fragment per section, at random places of the section's plane
    blocks,     // the same places, given as blocks of a paged pool
  };
  std::string name;   // for people
  std::string field;  // in JSON
  Fingerprint fingerprint;
  std::vector<SectionSpec> sections;  // of one object
  uint32_t objects = 1;               // of one operation
  Memory memory = Memory::together;
  uint64_t batch_bytes() const { return objects * total_bytes(sections); }
};

class ObjectBatches {
 public:
  /// `memory` has the bytes to store in its first half and receives fetched bytes in its second
  /// half. Each half has a whole number of batches. `memory` must outlive the object.
  ObjectBatches(BatchShape shape, std::span<std::byte> memory);
  /// Opens a new session; the objects stay. Errors as BenchSession::open().
  Status open(const NodeAccess& node);
  const BatchShape& shape() const { return shape_; }
  BenchSession& session() { return session_; }

  /// Stores all batches under new keys. The previous ones must have been erased.
  StatusOr<LoopResult> store(uint32_t depth, Durability durability);
  Status erase() { return session_.erase_all(keys_); }
  /// Fetches the batches in turn, as `loop` says. `by_object` as in FetchOptions.
  StatusOr<LoopResult> fetch(const LoopOptions& loop, bool by_object = false);
  /// Clears the second half of the memory, fetches every batch, and compares every byte.
  /// kDataLoss: a byte differs.
  Status compare();
  /// kFailedPrecondition: the message names the first object that is not in `tier`.
  Status expect_in(Tier tier) { return session_.expect_in(keys_, tier); }

 private:
  uint64_t batches() const { return keys_.size() / shape_.objects; }
  /// Describes the memory from `base` on: the pool, or the fragments of each object.
  struct Half {
    std::vector<PoolSegment> pool;
    std::vector<Fragment> fragments;
  };
  Half describe(uint64_t base) const;
  template <class Item>
  Item item_of(size_t object, const Half& half) const;

  const BatchShape shape_;
  const std::span<std::byte> memory_;
  const uint64_t run_ = random_run();
  uint64_t next_key_ = 0;
  std::vector<ChunkKey> keys_;
  std::vector<uint32_t> blocks_;  // of each object, in random order
  Half source_, destination_;
  std::vector<PutItem> puts_;
  std::vector<FetchItem> fetches_;
  BenchSession session_;
};
}  // namespace terrace
