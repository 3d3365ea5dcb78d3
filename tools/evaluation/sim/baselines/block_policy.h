// The interface of the policies that `terrace sim` compares: a cache of equal blocks that serves
// one request after the other. Pure: no I/O, no clock; the same requests always give the same
// cache.
//
// A request uses its blocks last to first, so that a prefix loses its end before its beginning. Its
// own blocks stay until all of them were used. Of a request that is longer than the cache, only the
// first blocks that fit are used and stored. Thread-confined.
#pragma once
#include <cstddef>
#include <cstdint>
#include <limits>
#include <span>
#include <vector>

namespace terrace {

/// A request as a policy sees it. Fields that a trace lacks are -1 or 0.
struct BlockRequest {
  double time_s = 0;
  uint32_t category = 0;
  int64_t turn = -1;
  int64_t session = -1;
  uint64_t input_tokens = 0;
  uint64_t output_tokens = 0;
  uint32_t block_tokens = 512;
  std::span<const uint32_t> blocks;  // numbered from 0 in the order of their first use
  /// For Belady only: the number of the next request that has the block, or kNever.
  std::span<const uint32_t> next_request;
};
inline constexpr uint32_t kNever = std::numeric_limits<uint32_t>::max();
inline constexpr uint32_t kNoBlock = std::numeric_limits<uint32_t>::max();

class BlockPolicy {
 public:
  explicit BlockPolicy(uint64_t capacity) : capacity_(capacity) {}
  virtual ~BlockPolicy() = default;
  BlockPolicy(const BlockPolicy&) = delete;
  BlockPolicy& operator=(const BlockPolicy&) = delete;

  bool has(uint32_t block) const { return block < slots_.size() && slots_[block].here; }
  void serve(const BlockRequest& request);
  uint64_t capacity() const { return capacity_; }
  uint64_t size() const { return size_; }
  /// Blocks that a request added and that were still there at its end.
  uint64_t writes() const { return writes_; }

 protected:
  /// Called before the first use. `used`: how many of the request's blocks will be used.
  virtual void begin(const BlockRequest&, size_t /*used*/) {}
  /// The request uses its block number `place`, which the cache has.
  virtual void hit(uint32_t block, size_t place) = 0;
  /// The same for a block that the cache lacks. The policy makes room and calls enter(), or leaves
  /// the block out.
  virtual void miss(uint32_t block, size_t place) = 0;
  /// Called after the last use. The cache may exceed its capacity until this returns.
  virtual void end() {}

  void enter(uint32_t block);
  void leave(uint32_t block);
  bool full() const { return size_ >= capacity_; }
  /// Whether the current request uses the block.
  bool pinned(uint32_t block) const { return slots_[block].request == requests_; }

 private:
  struct Slot {
    uint32_t request = 0;  // the last one that used the block
    bool here = false;
    bool was_here = false;  // when that request began
  };
  const uint64_t capacity_;
  std::vector<Slot> slots_;
  uint64_t size_ = 0;
  uint64_t writes_ = 0;
  uint32_t requests_ = 0;
};
}  // namespace terrace
