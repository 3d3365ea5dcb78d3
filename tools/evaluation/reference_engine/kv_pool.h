// Paged KV: one allocation for all layers, divided into blocks of tokens, and sequences that own
// blocks.
//
// Layout, layer after layer: the K plane [blocks][kBlockTokens][kv_heads][head_dim], then the V
// plane, float32. After all of these, if the pool has them, the planes with the layers' inputs
// [blocks][kBlockTokens][hidden]. A block id is the same index in every plane. Thread-confined.
#pragma once
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "base/system/buffer.h"
#include "tools/evaluation/reference_engine/config.h"

namespace terrace {

/// `inputs`: what a layer multiplies to get K and V, from which both can be computed again.
enum class KvPlane : uint8_t { keys = 0, values = 1, inputs = 2 };

class KvPool {
 public:
  static constexpr uint32_t kBlockTokens = 16;

  /// `blocks`: number of blocks in each plane. `with_inputs`: the pool has planes for the layers'
  /// inputs, which Model::run() then fills. kResourceExhausted: not enough memory.
  /// kInvalidArgument: 0 or more than 2^24 blocks.
  static StatusOr<std::unique_ptr<KvPool>> create(const ModelConfig& config, uint32_t blocks,
                                                  bool with_inputs = false);

  /// The whole allocation, page-aligned. Register it once with the client.
  std::span<std::byte> memory() { return memory_.span(); }
  /// Bytes from the start of memory().
  uint64_t plane_offset(uint32_t layer, KvPlane plane) const;
  uint64_t block_bytes(KvPlane plane = KvPlane::keys) const {
    return uint64_t{row_floats(plane)} * kBlockTokens * sizeof(float);
  }
  uint32_t layers() const { return layers_; }
  /// Floats of one token in one plane. K and V have equally many.
  uint32_t row_floats(KvPlane plane = KvPlane::keys) const {
    return plane == KvPlane::inputs ? input_floats_ : row_floats_;
  }
  bool has_inputs() const { return input_floats_ > 0; }
  uint32_t blocks() const { return blocks_; }
  uint32_t free_blocks() const { return static_cast<uint32_t>(free_.size()); }
  /// The row of a token in `block`.
  float* row(uint32_t layer, KvPlane plane, uint32_t block, uint32_t token_in_block);

 private:
  friend class Sequence;
  KvPool(AlignedBuffer memory, const ModelConfig& config, uint32_t input_floats, uint32_t blocks);
  void poison(uint32_t block);

  AlignedBuffer memory_;
  uint32_t layers_;
  uint32_t row_floats_;
  uint32_t input_floats_;  // 0: the pool has no planes for inputs
  uint32_t blocks_;
  std::vector<uint32_t> free_;  // the next block to allocate is the last
};

/// The block table of one token sequence. The destructor returns the blocks to the pool, which must
/// outlive the sequence. Move-only.
class Sequence {
 public:
  /// Allocates blocks for `tokens` tokens. They are filled with NaN, so that missing bytes cannot
  /// be taken for KV. kResourceExhausted: the message has the numbers of needed and free blocks.
  static StatusOr<Sequence> allocate(KvPool* pool, uint32_t tokens);
  Sequence(Sequence&& other) noexcept;
  Sequence& operator=(Sequence&&) = delete;
  ~Sequence();

  KvPool& pool() const { return *pool_; }
  uint32_t capacity() const { return static_cast<uint32_t>(blocks_.size()) * KvPool::kBlockTokens; }
  std::span<const uint32_t> blocks() const { return blocks_; }
  /// The row of token `position` < capacity().
  float* row(uint32_t layer, KvPlane plane, uint32_t position) const;

 private:
  Sequence(KvPool* pool, std::vector<uint32_t> blocks) : pool_(pool), blocks_(std::move(blocks)) {}
  KvPool* pool_;
  std::vector<uint32_t> blocks_;
};
}  // namespace terrace
