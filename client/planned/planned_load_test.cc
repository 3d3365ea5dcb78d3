// Goal: whatever a node does, and whenever the engine cancels, each chunk in memory is either
// loaded and whole, or the engine's own. Method: the real client and a fake node with faults. The
// engine writes marks in place of KV, so that a load into a computed chunk would be seen.
#include "client/planned_load.h"

#include <gtest/gtest.h>

#include <numeric>

#include "client/testing/client_fixture.h"

namespace terrace {
namespace {

constexpr uint32_t kSplitChunks = 10, kSplitLayers = 3, kSplitTokens = 16;
constexpr uint64_t kSplitPlane = kSplitTokens * 2 * 32 * 2;
constexpr uint64_t kSplitBytes = 2 * kSplitLayers * kSplitPlane;
// For 4,096 tokens. The slow engine waits for one whole load; the fast one computes beside loads.
constexpr milliseconds kSlowEngine = seconds(10'000), kFastEngine{50};
constexpr milliseconds kPatient = seconds(15);
constexpr uint32_t kNeverCancelled = 99;

class PlannedLoadTest : public ClientFixture {
 protected:
  void SetUp() override {
    ClientFixture::SetUp();
    prepare();
  }
  void prepare() {
    Fingerprint model;
    model.model_id = "three layers";
    model.geometry.tokens_per_chunk = kSplitTokens;
    model.geometry.layers.assign(kSplitLayers, {2, 32, Dtype::bf16, Attention::mha, 0, -1, 0});
    model_ = *client_->open_namespace("model", model);
    node_->set_section_bytes(kSplitPlane);
    pool_.clear();
    keys_.clear();
    for (uint16_t layer = 0; layer < kSplitLayers; ++layer) {
      for (const SectionKind kind : {SectionKind::k_plane, SectionKind::v_plane}) {
        pool_.push_back({layer, kind, region_, pool_.size() * 2 * kSplitChunks * kSplitPlane,
                         kSplitPlane, kSplitPlane});
      }
    }
    for (uint64_t i = 0; i < kSplitChunks; ++i) {
      keys_.push_back(key_of(i));
      stored(i, kSplitBytes);
    }
  }
  /// Into the blocks from `block` on.
  std::unique_ptr<PlannedLoad> start(uint32_t block, uint64_t bytes = kSplitBytes) {
    std::vector<uint32_t> blocks(kSplitChunks);
    std::iota(blocks.begin(), blocks.end(), block);
    const std::vector<KeyInfo> found(
        kSplitChunks, {StatusCode::kOk, mask_of(Tier::dram), 2 * kSplitLayers, bytes});
    PlannedLoadRequest request;
    request.ns = model_;
    request.keys = keys_;
    request.found = found;
    request.pool = pool_;
    request.block_ids = blocks;
    request.chunk_tokens = kSplitTokens;
    request.prompt_tokens = kSplitChunks * kSplitTokens + 1;
    request.deadline = deadline_;
    auto load = PlannedLoad::start(client_.get(), request);
    EXPECT_TRUE(load.ok()) << load.status().to_string();
    return *std::move(load);
  }
  /// The client then expects that the engine needs so long for a prompt.
  void engine_takes(milliseconds time) {
    client_->report_compute(1, microseconds(1));
    client_->report_compute(4096, time);
  }
  /// One call of the engine. False: the prompt is done.
  bool advance(PlannedLoad* load, uint32_t block) {
    const PrefillStep step = load->next();
    if (step.kind == PrefillStep::Kind::compute) {
      for (uint32_t i = step.first; i < step.end; ++i) mark(block + i);
      return true;
    }
    for (uint32_t layer = 0; layer < kSplitLayers; ++layer) {
      if (!load->wait_layer(layer)) return true;
    }
    for (uint32_t i = step.first; i < kSplitChunks; ++i) mark(block + i);
    return false;
  }
  /// A client that has seen a fault would expect a slow node, and load nothing.
  PlannedLoadReport run_on_new_client(FakeNode::Fault fault, milliseconds engine,
                                      uint32_t cancelled_at) {
    TearDown();
    SetUp();
    engine_takes(engine);
    node_->set(fault);
    const std::unique_ptr<PlannedLoad> load = start(0);
    uint32_t steps = 0;
    do {
      if (steps++ == cancelled_at) load->cancel();
    } while (advance(load.get(), 0));
    return load->finish();
  }
  void mark(uint32_t block) {
    for (const PoolSegment& plane : pool_) {
      std::memset(memory_.data() + plane.offset + block * kSplitPlane, 0x11, kSplitPlane);
    }
  }
  /// Whether all planes of the chunk were loaded, or all were computed. Fails if they are mixed.
  bool loaded(uint32_t chunk, uint32_t block) {
    const std::vector<std::byte> all = content(chunk, kSplitBytes);
    uint32_t planes = 0, marks = 0;
    for (size_t p = 0; p < pool_.size(); ++p) {
      const uint64_t at = pool_[p].offset + block * kSplitPlane;
      const auto begin = all.begin() + static_cast<ptrdiff_t>(p * kSplitPlane);
      planes += memory_is(at, {begin, begin + static_cast<ptrdiff_t>(kSplitPlane)}) ? 1 : 0;
      marks += memory_is(at, std::vector<std::byte>(kSplitPlane, std::byte{0x11})) ? 1 : 0;
    }
    EXPECT_TRUE(planes == pool_.size() || marks == pool_.size())
        << "chunk " << chunk << ": " << planes << " planes loaded, " << marks << " computed";
    return planes == pool_.size();
  }
  void expect_all(const PlannedLoadReport& report, uint32_t block) {
    uint32_t count = 0;
    for (uint32_t i = 0; i < kSplitChunks; ++i) count += loaded(i, block + i) ? 1 : 0;
    EXPECT_EQ(count, report.loaded);
    EXPECT_EQ(report.bytes - report.bytes_vain, count * kSplitBytes);
  }

  milliseconds deadline_ = kPatient;
  NamespaceId model_{};
  std::vector<PoolSegment> pool_;
  std::vector<ChunkKey> keys_;
};

TEST_F(PlannedLoadTest, faults_and_cancels_never_mix_loaded_and_computed_kv) {
  using enum FakeNode::Fault;
  for (const FakeNode::Fault fault :
       {none, reply_first, frozen, wrong_crc, missing_frame, dies_midway, short_reply}) {
    const bool delivers = fault == none || fault == reply_first;
    deadline_ = delivers ? kPatient : milliseconds(50);
    for (const milliseconds engine : {kSlowEngine, kFastEngine}) {
      for (const uint32_t cancelled_at : {0u, 1u, 2u, 5u, kNeverCancelled}) {
        SCOPED_TRACE(testing::Message() << "fault " << static_cast<int>(fault) << ", engine "
                                        << engine.count() << " ms, cancelled at " << cancelled_at);
        const PlannedLoadReport report = run_on_new_client(fault, engine, cancelled_at);
        expect_all(report, 0);
        EXPECT_EQ(report.loaded + report.given_up > 0, cancelled_at > 0) << "a load has started";
        if (engine == kSlowEngine && cancelled_at == kNeverCancelled) {
          EXPECT_EQ(report.loaded == kSplitChunks, delivers) << report.loaded << " chunks loaded";
        }
        if (HasFailure()) return;
      }
    }
  }
}

TEST_F(PlannedLoadTest, two_plans_may_load_the_same_chunks) {
  engine_takes(kSlowEngine);
  const std::unique_ptr<PlannedLoad> a = start(0), b = start(kSplitChunks);
  bool a_runs = true, b_runs = true;
  while (a_runs || b_runs) {
    a_runs = a_runs && advance(a.get(), 0);
    b_runs = b_runs && advance(b.get(), kSplitChunks);
  }
  const PlannedLoadReport a_report = a->finish(), b_report = b->finish();
  EXPECT_GT(a_report.loaded + b_report.loaded, 0u);
  expect_all(a_report, 0);
  expect_all(b_report, kSplitChunks);
}

TEST_F(PlannedLoadTest, chunks_of_another_size_are_computed) {
  const std::unique_ptr<PlannedLoad> load = start(0, kSplitBytes + 1);
  while (advance(load.get(), 0)) {
  }
  const PlannedLoadReport report = load->finish();
  EXPECT_EQ(report.loaded, 0u);
  EXPECT_EQ(report.bytes, 0u);
  expect_all(report, 0);
}

TEST_F(PlannedLoadTest, refuses_numbers_that_do_not_match) {
  PlannedLoadRequest request;
  request.ns = model_;
  EXPECT_EQ(PlannedLoad::start(client_.get(), request).status().code(),
            StatusCode::kInvalidArgument);
  request.chunk_tokens = kSplitTokens;
  const auto nothing = PlannedLoad::start(client_.get(), request);
  ASSERT_TRUE(nothing.ok()) << nothing.status().to_string();
  EXPECT_EQ((*nothing)->next().kind, PrefillStep::Kind::rest);
  request.keys = keys_;
  EXPECT_EQ(PlannedLoad::start(client_.get(), request).status().code(),
            StatusCode::kInvalidArgument);
}
}  // namespace
}  // namespace terrace
