// Goal: an engine stores the layer inputs of a chunk beside it and loads them layer by layer, from
// every tier. Clients that do not know layer inputs see the same chunk as before. Method: real
// nodes with a common shared tier. Every byte is compared, and all that the API says of the chunk.
#include <gtest/gtest.h>

#include <algorithm>
#include <filesystem>
#include <map>
#include <numeric>

#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

using std::chrono::seconds;

constexpr uint32_t kInputLayers = 6, kInputTokens = 64, kInputBlockTokens = 16;
constexpr uint32_t kInputBlocks = 2 * kInputTokens / kInputBlockTokens;  // of two chunks
constexpr uint32_t kTokenBytes = 2 * 8 * 64 * 2;                         // K and V of one layer
constexpr uint32_t kInputBytes = kTokenBytes / 2;
constexpr uint64_t kHalfMemory = 4u << 20;

/// Multi-head, so a layer's input is half as wide as its K and V. The last layer is needed first.
Fingerprint multi_head() {
  Fingerprint model;
  model.model_id = "multi-head";
  model.geometry.tokens_per_chunk = kInputTokens;
  model.geometry.layers.assign(kInputLayers, {8, 64, Dtype::bf16, Attention::mha, 0, -1, 0});
  for (uint16_t layer = kInputLayers; layer > 0; --layer) {
    model.geometry.need_order.push_back(layer - 1);
  }
  return model;
}

/// The pool for K and V, or for inputs, from `offset` on.
std::vector<PoolSegment> pool_of(RegionId region, uint64_t offset, bool inputs) {
  std::vector<PoolSegment> pool;
  for (uint16_t layer = 0; layer < kInputLayers; ++layer) {
    for (const SectionKind kind : {SectionKind::k_plane, SectionKind::v_plane}) {
      if (inputs && kind == SectionKind::v_plane) continue;
      const uint64_t block_bytes = uint64_t{kInputBlockTokens} * kInputBytes;
      pool.push_back({layer, inputs ? SectionKind::auxiliary : kind, region, offset, block_bytes,
                      block_bytes});
      offset += kInputBlocks * block_bytes;
    }
  }
  return pool;
}

class InputsClient {
 public:
  explicit InputsClient(const NodeProcess& node)
      : client_(node.endpoint(), 2 * kHalfMemory, multi_head()) {
    std::iota(blocks_.begin(), blocks_.end(), 0);
    std::ranges::reverse(blocks_);
    const std::vector<uint32_t> tokens(2 * kInputTokens, 5);
    keys_ = *sdk().prefix_keys(ns(), tokens);
    input_keys_ = *sdk().layer_input_keys(ns(), keys_, kInputBytes);
  }
  Client& sdk() { return client_.sdk(); }
  NamespaceId ns() const { return client_.ns(); }
  std::span<std::byte> memory() { return client_.memory(); }
  RegionId region() const { return client_.region(); }
  const std::vector<ChunkKey>& keys(bool inputs) const { return inputs ? input_keys_ : keys_; }
  Completion finish(const StatusOr<OpId>& op) {
    EXPECT_TRUE(op.ok()) << op.status().to_string();
    if (!op.ok()) return {};
    auto done = sdk().wait(*op, seconds(20));
    EXPECT_TRUE(done.ok());
    return done.ok() ? *std::move(done) : Completion{};
  }
  /// Stores both chunks, or their inputs, from the first half of the memory. Inputs are announced
  /// layer by layer.
  Completion put(bool inputs, Durability durability) {
    std::vector<PutItem> items(2);
    for (size_t i = 0; i < 2; ++i) {
      items[i].key = keys(inputs)[i];
      items[i].block_ids = blocks_of(i);
    }
    const std::vector<PoolSegment> pool = pool_of(client_.region(), 0, inputs);
    PutOptions options;
    options.pool = pool;
    options.durability = durability;
    options.layer_input_bytes = inputs ? kInputBytes : 0;
    options.sources_ready = !inputs;
    const auto op = sdk().put(ns(), items, options);
    for (uint32_t layer = 0; inputs && op.ok() && layer < kInputLayers; ++layer) {
      for (uint32_t i = 0; i < 2; ++i) EXPECT_TRUE(sdk().source_ready(*op, i, layer, 1).ok());
    }
    return finish(op);
  }
  /// Fetches them into the second half, with each layer checked as soon as it is ready.
  Completion fetch(bool inputs) {
    const uint64_t bytes =
        uint64_t{2} * kInputTokens * kInputLayers * (inputs ? kInputBytes : kTokenBytes);
    const std::vector<PoolSegment> pool = pool_of(client_.region(), kHalfMemory, inputs);
    const std::vector<FetchItem> items = {{keys(inputs)[0], {}, blocks_of(0)},
                                          {keys(inputs)[1], {}, blocks_of(1)}};
    FetchOptions options;
    options.pool = pool;
    options.layer_input_bytes = inputs ? kInputBytes : 0;
    std::ranges::fill(memory().subspan(kHalfMemory), std::byte{0});
    const auto op = sdk().fetch(ns(), items, options);
    for (uint32_t position = 0; op.ok() && position < kInputLayers; ++position) {
      EXPECT_TRUE(sdk().wait_layer(*op, position, seconds(10)).ok());
      const uint32_t layer = kInputLayers - 1 - position;
      const uint64_t layer_bytes = bytes / kInputLayers;
      EXPECT_TRUE(
          std::ranges::equal(memory().subspan(layer * layer_bytes, layer_bytes),
                             memory().subspan(kHalfMemory + layer * layer_bytes, layer_bytes)))
          << "layer " << layer;
    }
    return finish(op);
  }
  /// What the API says of each object, by key.
  std::map<ChunkKey, std::pair<uint64_t, uint32_t>> listed() {
    std::map<ChunkKey, std::pair<uint64_t, uint32_t>> objects;
    std::string cursor;
    do {
      const Completion page = finish(sdk().list(ns(), cursor, 512, {}));
      for (const ObjectEntry& entry : page.entries) {
        objects[entry.key] = {entry.info.bytes, entry.info.sections};
      }
      cursor = page.cursor;
    } while (!cursor.empty());
    return objects;
  }
  std::vector<SectionSpec> sections(const ChunkKey& key) {
    const Completion done = finish(sdk().view(ns(), {&key, 1}, {}));
    std::vector<SectionSpec> sections;
    for (const ObjectView& view : done.views) {
      for (const ViewedSection& section : view.sections) sections.push_back(section.spec);
      sdk().release_view(view.id);
    }
    return sections;
  }

 private:
  std::span<const uint32_t> blocks_of(size_t chunk) const {
    return std::span(blocks_).subspan(chunk * kInputBlocks / 2, kInputBlocks / 2);
  }
  TestClient client_;
  std::vector<uint32_t> blocks_ = std::vector<uint32_t>(kInputBlocks);
  std::vector<ChunkKey> keys_, input_keys_;
};

TEST(LayerInputs, are_objects_beside_chunks_that_stay_as_they_were) {
  NodeProcess node({"--dram-bytes", "64MiB"});
  InputsClient client(node);
  Prng(3).fill(client.memory().first(kHalfMemory));
  ASSERT_TRUE(
      holds_within(seconds(10), [&] { return client.put(false, Durability::memory).status.ok(); }));
  const auto before = client.listed();
  const std::vector<SectionSpec> sections = client.sections(client.keys(false)[1]);
  ASSERT_EQ(sections, sections_of(multi_head().geometry, kInputTokens));

  const Completion stored = client.put(true, Durability::memory);
  ASSERT_TRUE(stored.status.ok()) << stored.status.to_string();
  EXPECT_TRUE(client.fetch(true).status.ok());
  EXPECT_TRUE(client.fetch(false).status.ok());
  EXPECT_EQ(client.sections(client.keys(false)[1]), sections);
  EXPECT_EQ(client.sections(client.keys(true)[1]),
            layer_input_sections(sections, kInputTokens * kInputBytes));
  auto after = client.listed();
  for (const ChunkKey& key : client.keys(true)) {
    EXPECT_EQ(after[key],
              (std::pair{uint64_t{kInputLayers} * kInputTokens * kInputBytes, kInputLayers}));
    after.erase(key);
  }
  EXPECT_EQ(after, before);

  // The inputs can be removed alone.
  ASSERT_TRUE(client.finish(client.sdk().erase(client.ns(), client.keys(true), {})).status.ok());
  const Completion gone = client.finish(client.sdk().lookup(client.ns(), client.keys(true), {}));
  for (const KeyInfo& info : gone.keys) EXPECT_EQ(info.code, StatusCode::kNotFound);
  EXPECT_EQ(client.listed(), before);
}

TEST(LayerInputs, come_from_nvme_and_from_the_shared_tier) {
  const ScratchDirectory scratch;
  const auto flags = [&scratch](const std::string& own) {
    return std::vector<std::string>{"--data-directory",   scratch.path() + "/" + own,
                                    "--nvme-bytes",       "128MiB",
                                    "--dram-bytes",       "64MiB",
                                    "--shared-directory", scratch.path() + "/shared",
                                    "--shared-bytes-max", "64MiB"};
  };
  std::vector<std::byte> stored;
  std::filesystem::create_directory(scratch.path() + "/shared");
  for (const std::string own : {"first", "first", "second"}) {
    NodeProcess node(flags(own));
    InputsClient client(node);
    if (stored.empty()) {
      Prng(4).fill(client.memory().first(kHalfMemory));
      stored.assign(client.memory().begin(), client.memory().begin() + kHalfMemory);
      for (const Durability durability : {Durability::nvme, Durability::shared}) {
        ASSERT_TRUE(holds_within(seconds(20), [&] {
          const Completion done = client.put(true, durability);
          return done.status.ok() || done.status.code() == StatusCode::kAlreadyExists;
        }));
      }
      continue;
    }
    std::ranges::copy(stored, client.memory().begin());
    // A new node first has to list the shared tier.
    ASSERT_TRUE(holds_within(seconds(20), [&client] {
      const auto op = client.sdk().lookup(client.ns(), client.keys(true), {});
      return std::ranges::all_of(client.finish(op).keys,
                                 [](const KeyInfo& info) { return info.code == StatusCode::kOk; });
    }));
    const Completion done = client.fetch(true);
    ASSERT_TRUE(done.status.ok()) << own << ": " << done.status.to_string();
    const Tier tier = own == "first" ? Tier::nvme : Tier::shared;
    EXPECT_EQ(done.tier_bytes[static_cast<size_t>(tier)], done.bytes) << own;
  }
}

TEST(LayerInputs, of_a_wrong_width_are_refused_by_both_numbers) {
  NodeProcess node({"--dram-bytes", "64MiB"});
  InputsClient client(node);
  const auto expect_named = [](const Status& status, const std::string& a, const std::string& b) {
    EXPECT_EQ(status.code(), StatusCode::kInvalidArgument);
    EXPECT_NE(status.message().find(a), std::string::npos) << status.to_string();
    EXPECT_NE(status.message().find(b), std::string::npos) << status.to_string();
  };
  const Fragment all{0, client.region(), 0, uint64_t{kInputLayers} * kInputTokens * kInputBytes};
  PutItem item;
  item.key = client.keys(true)[0];
  item.fragments = {&all, 1};
  PutOptions options;
  options.layer_input_bytes = kInputBytes / 2;
  expect_named(client.sdk().put(client.ns(), {&item, 1}, options).status(), "393216", "196608");
  const auto uneven = layer_input_sections(sections_of(multi_head().geometry, kInputTokens), 1000);
  item.sections = uneven;
  options.layer_input_bytes = kInputBytes;
  expect_named(client.sdk().put(client.ns(), {&item, 1}, options).status(), "393216", "6000");
  expect_named(client.sdk().layer_input_keys(client.ns(), client.keys(false), 1u << 23).status(),
               std::to_string(uint64_t{kInputLayers} * kInputTokens << 23),
               std::to_string(kObjectBytesMax));
  EXPECT_FALSE(client.sdk().layer_input_keys(client.ns(), client.keys(false), 0).ok());
}
}  // namespace
}  // namespace terrace::e2e
