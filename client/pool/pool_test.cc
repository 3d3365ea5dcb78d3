// Goal: the parts of client/pool/ hold for any sizes, and their threads do not race. Method: seeded
// random sizes against a plain reference, and a client with the test device on a FakeNode.
#include <numeric>

#include "base/limits.h"
#include "client/pool/load_progress.h"
#include "client/pool/place.h"
#include "client/pool/resolve.h"
#include "client/pool/slot_ring.h"
#include "client/testing/client_fixture.h"
#include "kernels/engine/test_device.h"

namespace terrace {
namespace {

constexpr uint32_t kPoolLayers = 3, kPoolBlocks = 64;
constexpr uint64_t kPoolPlane = 4096;

Fingerprint pool_model() {
  Fingerprint model;
  model.model_id = "pool";
  model.geometry.tokens_per_chunk = 16;
  model.geometry.layers.assign(kPoolLayers, {1, 256, Dtype::int8, Attention::mla, 0, -1, 0});
  return model;
}

/// Blocks of `block_bytes` in `memory`, layer after layer.
std::vector<DeviceSegment> pool_in(std::byte* memory, uint64_t block_bytes) {
  std::vector<DeviceSegment> pool;
  for (uint16_t layer = 0; layer < kPoolLayers; ++layer) {
    pool.push_back(
        {memory + layer * kPoolBlocks * block_bytes, block_bytes, block_bytes, kPoolBlocks, layer});
  }
  return pool;
}

class PoolTest : public ClientFixture {
 protected:
  void SetUp() override {
    ClientFixture::SetUp();
    client_.reset();
    ClientConfig config;
    config.device = device_;
    config.load_ring_bytes = 64 * kKiB;
    config.save_ring_bytes = kMiB;
    open(config);
    chunks_ = *client_->open_namespace("pool", pool_model());
    pool_ = pool_in(memory_.data(), kPoolPlane);
  }
  const std::shared_ptr<TestDevice> device_ =
      std::make_shared<TestDevice>(1, std::chrono::microseconds(200));
  const ObjectShape shape_ = shape_of(pool_model().geometry);
  NamespaceId chunks_{};
  std::vector<DeviceSegment> pool_;
};

TEST_F(PoolTest, any_range_of_an_object_maps_to_its_blocks) {
  constexpr uint64_t kBlock = kPoolPlane / 4;
  const std::vector<uint32_t> ids = {9, 2, 40, 7, 1, 63, 0, 30};
  const auto map = BlockMap::create(shape_, pool_in(memory_.data(), kBlock), ids, 2);
  ASSERT_TRUE(map.ok()) << map.status().to_string();
  const std::vector<std::byte> outside(shape_.bytes());
  Prng random(1);
  for (int round = 0; round < 200; ++round) {
    const uint64_t begin = random.below(shape_.bytes());
    const uint64_t bytes = 1 + random.below(shape_.bytes() - begin);
    std::vector<CopyPiece> pieces;
    map->add_pieces(1, begin, std::span(outside).subspan(begin, bytes), PagedDirection::scatter,
                    &pieces);
    uint64_t at = begin;
    for (const CopyPiece& piece : pieces) {
      const uint64_t block = at / kPoolPlane * kPoolBlocks + ids[4 + at % kPoolPlane / kBlock];
      ASSERT_EQ(piece.from, &outside[at]);
      ASSERT_EQ(piece.to, &memory_[block * kBlock + at % kBlock]);
      ASSERT_LE(at % kBlock + piece.bytes, kBlock);
      at += piece.bytes;
    }
    ASSERT_EQ(at, begin + bytes);
  }
}

TEST_F(PoolTest, adjacent_small_blocks_are_one_piece) {
  constexpr uint64_t kBlock = kPoolPlane / 8;
  const std::vector<uint32_t> ids = {4, 5, 6, 9, BlockMap::kSkipped, 10, 3, 2};
  const auto map = BlockMap::create(shape_, pool_in(memory_.data(), kBlock), ids, 1);
  const std::vector<std::byte> outside(kPoolPlane);
  for (const PagedDirection direction : {PagedDirection::scatter, PagedDirection::gather}) {
    std::vector<CopyPiece> pieces;
    map->add_pieces(0, 0, outside, direction, &pieces);
    ASSERT_EQ(pieces.size(), 5);
    EXPECT_EQ(pieces[0].bytes, 3 * kBlock);
  }
}

TEST_F(PoolTest, a_wrong_description_is_refused_with_its_cause) {
  const std::vector<ChunkKey> keys = {key_of(1), key_of(2)};
  const auto refusal = [&](std::span<const DeviceSegment> pool, std::vector<uint32_t> ids) {
    const BlockBatch batch{chunks_, pool, keys, ids};
    const Status status = client_->load_blocks({&batch, 1}, {}).status();
    EXPECT_EQ(status.code(), StatusCode::kInvalidArgument);
    return status.message();
  };
  EXPECT_NE(refusal(pool_, {1, 64}).find("block 64 of a cache with 64"), std::string::npos);
  EXPECT_NE(refusal(pool_, {1, 1}).find("twice"), std::string::npos);
  EXPECT_NE(refusal(pool_, {1, 2, 3}).find("3 blocks for 2 keys"), std::string::npos);
  EXPECT_NE(refusal(std::span(pool_).first(2), {1, 2}).find("layer 2"), std::string::npos);
  EXPECT_EQ(open_device("gpu").status().code(), StatusCode::kInvalidArgument);
  EXPECT_EQ(open_device("cuda:9999").status().code(), StatusCode::kUnavailable);
}

TEST_F(PoolTest, slots_never_overlap_and_the_ring_becomes_whole_again) {
  const std::unique_ptr<SlotRing> ring =
      *SlotRing::create(Submitter::of(client_.get()), device_.get(), 64 * kKiB, false);
  std::vector<std::span<std::byte>> slots;
  Prng random(2);
  for (int round = 0; round < 2000; ++round) {
    const std::span<std::byte> slot = ring->take(1 + random.below(9000));
    if (slot.empty()) {
      std::swap(slots[random.below(slots.size())], slots.back());
      ring->give_back(slots.back());
      slots.pop_back();
      continue;
    }
    for (const std::span<std::byte> other : slots) {
      ASSERT_TRUE(slot.data() >= other.data() + other.size() ||
                  other.data() >= slot.data() + slot.size());
    }
    slots.push_back(slot);
  }
  for (const std::span<std::byte> slot : slots) ring->give_back(slot);
  EXPECT_EQ(ring->take(64 * kKiB).size(), 64 * kKiB);
  client_.reset();  // before the ring's memory
}

TEST_F(PoolTest, a_layer_counts_once_it_has_ended_for_all_keys) {
  const std::vector<uint32_t> ids = {0, 1};
  std::vector<LoadBatch> batches;
  batches.push_back({chunks_,
                     std::make_shared<ObjectShape>(shape_),
                     nullptr,
                     *BlockMap::create(shape_, pool_, ids, 2),
                     {key_of(0), key_of(1)}});
  LoadProgress progress(batches, true, kMiB);
  progress.start(0, 0, LoadStep::dram_view);
  progress.start(0, 1, LoadStep::ring);
  const auto take = [&](LoadStep step) {
    LoadPart part{
        batches.data(), progress.next(step).value_or(0), step, {}, std::vector<ChunkRead>(1)};
    progress.take(part);
    return part;
  };
  const LoadPart first = take(LoadStep::ring);
  progress.arrived(take(LoadStep::ring));
  progress.arrived(first);
  progress.move_on(take(LoadStep::dram_view), 0, LoadStep::ring);
  EXPECT_EQ(progress.layers(), 0u);
  const LoadPart again = take(LoadStep::ring);
  EXPECT_EQ(again.pass, 0u) << "the earliest pass goes first";
  progress.arrived(again);
  EXPECT_EQ(progress.layers(), 1u);
  progress.fail_waiting(StatusCode::kUnavailable);
  EXPECT_TRUE(progress.ended());
  EXPECT_EQ(progress.take_lost(), ids);
}

TEST_F(PoolTest, the_groups_of_a_load_by_layer_take_turns) {
  const std::vector<uint32_t> ids = {0};
  const std::vector batches(2, LoadBatch{chunks_,
                                         std::make_shared<ObjectShape>(shape_),
                                         nullptr,
                                         *BlockMap::create(shape_, pool_, ids, 1),
                                         {key_of(0)}});
  LoadProgress progress(batches, true, kMiB);
  for (size_t batch = 0; batch < 2; ++batch) progress.start(batch, 0, LoadStep::ring);
  for (size_t pass = 0; !progress.ended(); ++pass) {
    EXPECT_EQ(progress.layers(), pass / 2);
    EXPECT_EQ(progress.pass(pass).batch, pass % 2);
    progress.arrived({.pass = pass});
  }
  EXPECT_EQ(progress.layers(), kPoolLayers);
}

/// A full node has no contiguous space left.
TEST_F(PoolTest, parts_decode_from_views_in_any_pieces) {
  Fingerprint model = pool_model();
  model.geometry.layers.assign(kPoolLayers, {1, 128, Dtype::bf16, Attention::mla, 0, -1, 0});
  const NamespaceInfo ns = *coded_info_of("coded", model, {});
  std::vector<std::byte> chunk(shape_.bytes()), parts(ns.codec->parts_bytes_max());
  Prng random(5);
  random.fill(chunk);
  for (size_t i = 1; i < chunk.size(); i += 2) chunk[i] = std::byte{0x3f};
  const std::vector<float> scores = {2, 0, 1};
  const uint64_t hot_bytes = ns.codec->hot_bytes();
  const uint64_t cold_bytes = ns.codec->encode(chunk, {scores, kPoolLayers, 1}, parts);
  const auto run = [](const std::vector<CopyPiece>& copies) {
    for (const CopyPiece& copy : copies) std::memcpy(copy.to, copy.from, copy.bytes);
  };
  for (uint32_t block = 0; block < kPoolBlocks; ++block) {
    const LoadBatch batch{chunks_,
                          ns.chunk_shape,
                          ns.codec,
                          *BlockMap::create(ns, pool_, {&block, 1}, 1),
                          {key_of(0)}};
    std::vector<std::byte> slot(parts.size());
    std::deque<std::vector<std::byte>> pieces;
    std::deque<ObjectView> views;
    const auto viewed = [&](uint64_t offset, uint64_t bytes) {
      ViewedSection& section = views.emplace_back().sections.emplace_back();
      for (auto rest = std::span(parts).subspan(offset, bytes); !rest.empty();
           rest = rest.subspan(pieces.back().size())) {
        const auto piece = rest.first(std::min(rest.size(), 1 + random.below(20 + 80 * block)));
        section.pieces.emplace_back(pieces.emplace_back(piece.begin(), piece.end()));
      }
      const std::span<std::byte> room = std::span(slot).subspan(offset, bytes);
      return ObjectRead{key_of(0),       bytes, {},   {0, bytes},
                        StatusCode::kOk, room,  room, &views.back()};
    };
    LoadPart part{&batch, 0, LoadStep::dram_view, {0, chunk.size()}};
    part.reads.push_back({0, true, viewed(0, hot_bytes), viewed(hot_bytes, cold_bytes)});
    ClientCounters counters;
    run(head_copies(part));
    Resolver(&batch, {}, {true}, false, &counters).check(part.range, part.reads.data());
    Placement placement = placement_of(part);
    run(placement.copies);
    decode_planes(placement.jobs);
    for (uint64_t at = 0; at < chunk.size(); at += kPoolPlane) {
      ASSERT_EQ(std::memcmp(batch.blocks.address(0, at), &chunk[at], kPoolPlane), 0) << block;
    }
  }
}

TEST_F(PoolTest, threads_save_and_load_at_once) {
  node_->set_section_bytes(kPoolPlane);
  Prng(3).fill(std::span(memory_).first(kPoolLayers * kPoolBlocks * kPoolPlane));
  const auto round_trip = [this](uint32_t first) {
    std::vector<uint32_t> from(8), to(8);
    std::iota(from.begin(), from.end(), first);
    std::iota(to.begin(), to.end(), first + 8);
    std::vector<ChunkKey> keys;
    keys.reserve(from.size());
    for (const uint32_t block : from) keys.push_back(key_of(block));
    const BlockBatch saved{chunks_, pool_, keys, from}, loaded{chunks_, pool_, keys, to};
    for (int round = 0; round < 10; ++round) {
      EXPECT_TRUE(finish(client_->save_blocks({&saved, 1}, {})).status.ok());
      EXPECT_TRUE(finish(client_->load_blocks({&loaded, 1}, {})).status.ok());
    }
    for (const DeviceSegment& segment : pool_) {
      const std::byte* const at = segment.address + first * kPoolPlane;
      EXPECT_EQ(std::memcmp(at, at + 8 * kPoolPlane, 8 * kPoolPlane), 0);
    }
  };
  std::vector<std::thread> threads;
  for (uint32_t first = 0; first < kPoolBlocks; first += 16)
    threads.emplace_back(round_trip, first);
  for (std::thread& thread : threads) thread.join();
  std::array<Completion, 1> stray;
  EXPECT_EQ(client_->drain(stray), 0u) << "the engine does not see the library's requests";
}

TEST_F(PoolTest, threads_save_cancel_and_load_parts_at_once) {
  Fingerprint model = pool_model();
  model.geometry.layers.assign(kPoolLayers, {1, 128, Dtype::bf16, Attention::mla, 0, -1, 0});
  const NamespaceId coded = *client_->open_coded_namespace("coded", model);
  Prng(4).fill(std::span(memory_).first(kPoolLayers * kPoolBlocks * kPoolPlane));
  for (size_t i = 1; i < memory_.size(); i += 2) memory_[i] = std::byte{0x3f};
  const auto round_trip = [this, coded](uint32_t first) {
    std::vector<uint32_t> from(8), to(8);
    std::iota(from.begin(), from.end(), first);
    std::iota(to.begin(), to.end(), first + 8);
    for (uint32_t round = 1; round <= 6; ++round) {
      std::vector<ChunkKey> keys(from.size());
      for (uint32_t i = 0; i < keys.size(); ++i) keys[i] = key_of(100 * round + first + i);
      const BlockBatch saved{coded, pool_, keys, from}, loaded{coded, pool_, keys, to};
      const auto cancel = [this, round](const StatusOr<OpId>& op) {
        (void)client_->wait_layer(*op, 0, milliseconds(round / 2));
        client_->cancel(*op);
        finish(op);
      };
      cancel(client_->save_blocks({&saved, 1}, {}));
      EXPECT_TRUE(finish(client_->save_blocks({&saved, 1}, {})).status.ok());
      cancel(client_->load_blocks({&loaded, 1}, {}));
      EXPECT_TRUE(finish(client_->load_blocks({&loaded, 1}, {})).status.ok());
    }
    for (const DeviceSegment& segment : pool_) {
      const std::byte* const at = segment.address + first * kPoolPlane;
      EXPECT_EQ(std::memcmp(at, at + 8 * kPoolPlane, 8 * kPoolPlane), 0);
    }
  };
  std::vector<std::thread> threads;
  for (uint32_t first = 0; first < kPoolBlocks; first += 16)
    threads.emplace_back(round_trip, first);
  for (std::thread& thread : threads) thread.join();
  EXPECT_GE(client_->statistics().chunks_exact, 6u * 32);
  EXPECT_EQ(device_->counts().uses_after_free, 0u);
}
}  // namespace
}  // namespace terrace
