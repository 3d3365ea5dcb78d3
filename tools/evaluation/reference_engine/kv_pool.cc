#include "tools/evaluation/reference_engine/kv_pool.h"

#include <cstring>

#include "base/check.h"

namespace terrace {
namespace {
constexpr uint32_t kBlocksMax = 1u << 24;
constexpr int kNanByte = 0xFF;  // four of these bytes are a NaN
}  // namespace

StatusOr<std::unique_ptr<KvPool>> KvPool::create(const ModelConfig& config, uint32_t blocks,
                                                 bool with_inputs) {
  if (blocks == 0 || blocks > kBlocksMax) {
    return error(StatusCode::kInvalidArgument, "KV pool of " + std::to_string(blocks) +
                                                   " blocks; 1 to " + std::to_string(kBlocksMax));
  }
  const uint32_t input_floats = with_inputs ? config.hidden : 0;
  const uint64_t token_floats = 2 * uint64_t{config.kv_width()} + input_floats;
  const uint64_t bytes = token_floats * kBlockTokens * sizeof(float) * blocks * config.layers;
  TERRACE_ASSIGN_OR_RETURN(AlignedBuffer memory, AlignedBuffer::allocate(bytes));
  return std::unique_ptr<KvPool>(new KvPool(std::move(memory), config, input_floats, blocks));
}

KvPool::KvPool(AlignedBuffer memory, const ModelConfig& config, uint32_t input_floats,
               uint32_t blocks)
    : memory_(std::move(memory)),
      layers_(config.layers),
      row_floats_(config.kv_width()),
      input_floats_(input_floats),
      blocks_(blocks) {
  for (uint32_t block = blocks; block > 0; --block) free_.push_back(block - 1);
  std::memset(memory_.data(), kNanByte, memory_.size());
}

uint64_t KvPool::plane_offset(uint32_t layer, KvPlane plane) const {
  const uint64_t kv_plane = blocks_ * block_bytes();
  if (plane == KvPlane::inputs) {
    return 2 * kv_plane * layers_ + layer * blocks_ * block_bytes(plane);
  }
  return (uint64_t{layer} * 2 + static_cast<uint64_t>(plane)) * kv_plane;
}

float* KvPool::row(uint32_t layer, KvPlane plane, uint32_t block, uint32_t token_in_block) {
  const uint64_t offset = plane_offset(layer, plane) + block * block_bytes(plane);
  return reinterpret_cast<float*>(memory_.data() + offset) +
         uint64_t{token_in_block} * row_floats(plane);
}

void KvPool::poison(uint32_t block) {
  for (uint32_t layer = 0; layer < layers_; ++layer) {
    for (const KvPlane plane : {KvPlane::keys, KvPlane::values, KvPlane::inputs}) {
      std::memset(row(layer, plane, block, 0), kNanByte, block_bytes(plane));
    }
  }
}

StatusOr<Sequence> Sequence::allocate(KvPool* pool, uint32_t tokens) {
  const uint64_t count = (uint64_t{tokens} + KvPool::kBlockTokens - 1) / KvPool::kBlockTokens;
  if (count > pool->free_.size()) {
    return error(StatusCode::kResourceExhausted,
                 std::to_string(tokens) + " tokens need " + std::to_string(count) + " KV blocks; " +
                     std::to_string(pool->free_.size()) + " are free");
  }
  std::vector<uint32_t> blocks;
  for (uint64_t i = 0; i < count; ++i) {
    blocks.push_back(pool->free_.back());
    pool->free_.pop_back();
  }
  return Sequence(pool, std::move(blocks));
}

Sequence::Sequence(Sequence&& other) noexcept
    : pool_(other.pool_), blocks_(std::exchange(other.blocks_, {})) {}

// Frees the blocks in reverse order, so that the next sequence gets them in ascending order again.
Sequence::~Sequence() {
  for (auto block = blocks_.rbegin(); block != blocks_.rend(); ++block) {
    pool_->poison(*block);
    pool_->free_.push_back(*block);
  }
}

float* Sequence::row(uint32_t layer, KvPlane plane, uint32_t position) const {
  TERRACE_CHECK(position < capacity());
  return pool_->row(layer, plane, blocks_[position / KvPool::kBlockTokens],
                    position % KvPool::kBlockTokens);
}
}  // namespace terrace
