// A paged KV cache in the memory of a device, and a client that loads and saves its blocks.
#pragma once
#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <memory>
#include <numeric>
#include <vector>

#include "base/limits.h"
#include "kernels/engine/test_device.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {

inline std::vector<uint32_t> ids_from(uint32_t first, size_t count) {
  std::vector<uint32_t> ids(count);
  std::iota(ids.begin(), ids.end(), first);
  return ids;
}

/// The halves of each plane lie apart, as heads do in some of vLLM's layouts.
class BlockPool {
 public:
  struct Shape {
    uint16_t layers = 4;
    uint16_t plane_kib = 16;  // of one block
    uint32_t blocks = 256;
  };
  BlockPool(const ClientConfig& config, const Shape& shape)
      : shape_(shape),
        memory_(*AlignedBuffer::allocate(shape.blocks * chunk_bytes())),
        client_(config, 4096, fingerprint()) {
    const uint64_t half = shape.plane_kib * kKiB / 2;
    for (uint32_t s = 0; s < 2u * shape.layers; ++s) {
      segments_.push_back({memory_.data() + s * half * shape.blocks, half, half, shape.blocks,
                           static_cast<uint16_t>(s / 2)});
    }
  }
  Client& sdk() { return client_.sdk(); }
  uint64_t chunk_bytes() const { return shape_.layers * kKiB * shape_.plane_kib; }
  std::span<const DeviceSegment> segments() const { return segments_; }
  std::span<std::byte> bytes_of(size_t segment, uint32_t block) const {
    const DeviceSegment& in = segments_[segment];
    return {in.address + block * in.block_stride, in.block_bytes};
  }
  std::vector<ChunkKey> keys(std::span<const uint32_t> chunks) {
    std::vector<ChunkKey> all;
    for (const uint32_t chunk : chunks) all.push_back(client_.key(std::to_string(chunk)));
    return all;
  }
  BlockBatch batch(std::span<const ChunkKey> keys, std::span<const uint32_t> blocks) const {
    return {client_.ns(), segments_, keys, blocks};
  }

  /// Writes the bytes of chunk number `chunk` to a block.
  void compute(uint32_t chunk, uint32_t block) {
    for (size_t s = 0; s < segments_.size(); ++s) Prng(chunk * 1024 + s).fill(bytes_of(s, block));
  }
  bool holds(uint32_t chunk, uint32_t block, size_t layers = kLayersMax) const {
    std::vector<std::byte> right(segments_[0].block_bytes);
    for (size_t s = 0; s < std::min(segments_.size(), 2 * layers); ++s) {
      Prng(chunk * 1024 + s).fill(right);
      if (std::memcmp(right.data(), bytes_of(s, block).data(), right.size()) != 0) return false;
    }
    return true;
  }
  /// How many of the chunks are in the blocks from `first` on.
  size_t count_held(std::span<const uint32_t> chunks, uint32_t first) const {
    size_t held = 0;
    for (const uint32_t chunk : chunks) held += holds(chunk, first++);
    return held;
  }

  // The chunks are in the blocks from `first` on.
  OpId load(std::span<const uint32_t> chunks, uint32_t first, const BlockOptions& options = {}) {
    return submit(&Client::load_blocks, chunks, first, options);
  }
  OpId save(std::span<const uint32_t> chunks, uint32_t first, const BlockOptions& options = {}) {
    return submit(&Client::save_blocks, chunks, first, options);
  }
  Completion end(OpId op) { return *sdk().wait(op, std::chrono::seconds(120)); }
  /// Computes the chunks in the first blocks, and saves them until the nodes have all.
  bool store(std::span<const uint32_t> chunks) {
    for (uint32_t i = 0; i < chunks.size(); ++i) compute(chunks[i], i);
    return holds_within(std::chrono::seconds(30), [&] {
      if (!end(save(chunks, 0)).status.ok()) return false;
      const Completion found = end(*sdk().lookup(client_.ns(), keys(chunks), {}));
      return std::all_of(found.keys.begin(), found.keys.end(),
                         [](const KeyInfo& info) { return info.code == StatusCode::kOk; });
    });
  }
  /// Loads the chunks into the first blocks until the device reads all of them from views.
  void load_until_pinned(std::span<const uint32_t> chunks) {
    EXPECT_TRUE(holds_within(std::chrono::seconds(60), [&] {
      const uint64_t before = sdk().statistics().bytes_from_views;
      end(load(chunks, 0));
      return sdk().statistics().bytes_from_views - before == chunks.size() * chunk_bytes();
    }));
  }

 private:
  Fingerprint fingerprint() const {
    Fingerprint model;
    model.model_id = "blocks";
    model.geometry.tokens_per_chunk = 16;
    const auto width = static_cast<uint16_t>(shape_.plane_kib * kKiB / 16);
    model.geometry.layers.assign(shape_.layers, {1, width, Dtype::int8, Attention::mla, 0, -1, 0});
    return model;
  }
  OpId submit(decltype(&Client::load_blocks) call, std::span<const uint32_t> chunks, uint32_t first,
              const BlockOptions& options) {
    const std::vector<ChunkKey> named = keys(chunks);
    const std::vector<uint32_t> blocks = ids_from(first, chunks.size());
    const BlockBatch one = batch(named, blocks);
    const StatusOr<OpId> op = (sdk().*call)({&one, 1}, options);
    EXPECT_TRUE(op.ok()) << op.status().to_string();
    return *op;
  }

  const Shape shape_;
  AlignedBuffer memory_;
  std::vector<DeviceSegment> segments_;
  TestClient client_;
};

inline ClientConfig blocks_config(const NodeProcess& node, std::shared_ptr<EngineDevice> device,
                                  DataPath path, uint64_t load_ring_bytes = kMiB) {
  ClientConfig config = TestClient::config(node.endpoint());
  config.data_path = path;
  config.device = std::move(device);
  config.load_ring_bytes = load_ring_bytes;
  config.save_ring_bytes = 8 * kMiB;
  config.default_deadline = std::chrono::seconds(60);
  return config;
}

inline std::shared_ptr<TestDevice> late_device(int lag_ms = 2) {
  return std::make_shared<TestDevice>(1, std::chrono::milliseconds(lag_ms));
}
}  // namespace terrace::e2e
