// Goal: the SDK saves KV to a node and loads it back bit by bit, and a failing node counts as a
// miss. Method: the real engine with the fake client of fake_client.h, whose node fails as the test
// specifies.
#include "tools/evaluation/reference_engine/kv_store.h"

#include <gtest/gtest.h>

#include <cstring>

#include "base/clock.h"
#include "tools/evaluation/reference_engine/engine.h"
#include "tools/evaluation/reference_engine/fake_client.h"
#include "tools/evaluation/reference_engine/testing.h"

namespace terrace {
namespace {
constexpr uint64_t kSeed = 41;
constexpr uint32_t kStoredChunk = 32;

class KvStoreTest : public ::testing::Test {
 protected:
  KvStoreTest() {
    fake_store() = {};
    engine_ = *Engine::create(testing::tiny_model(kSeed), {kStoredChunk, 512}, &clock_);
    client_ = *Client::open({});
    store_ = *KvStore::open(client_.get(), engine_->pool(), engine_->fingerprint(), {});
    prompt_ = testing::random_tokens(engine_->config(), 150, kSeed);
    cold_ = ask({4});
  }
  ~KvStoreTest() override {
    EXPECT_EQ(fake_store().leases_open, 0u);
    store_.reset();
    EXPECT_EQ(fake_store().regions_open, 0u);
  }
  Answer ask(const AnswerOptions& options) {
    auto answer = engine_->answer(prompt_, options);
    EXPECT_TRUE(answer.ok()) << answer.status().to_string();
    return answer.ok() ? *std::move(answer) : Answer{};
  }
  void expect_cold_bits(const Answer& answer, const std::string& what) {
    EXPECT_EQ(
        std::memcmp(answer.logits.data(), cold_.logits.data(), cold_.logits.size() * sizeof(float)),
        0)
        << "seed " << kSeed << ": " << what;
    EXPECT_EQ(answer.tokens, cold_.tokens) << "seed " << kSeed << ": " << what;
  }
  ChunkKey key(size_t chunk) { return (*client_->prefix_keys(NamespaceId{1}, prompt_))[chunk]; }
  uint64_t chunk_bytes() const {
    return total_bytes(sections_of(engine_->fingerprint().geometry, kStoredChunk));
  }

  SystemClock clock_;
  std::unique_ptr<Engine> engine_;
  std::unique_ptr<Client> client_;
  std::unique_ptr<KvStore> store_;
  std::vector<uint32_t> prompt_;
  Answer cold_;
};

TEST_F(KvStoreTest, what_was_saved_comes_back_layer_by_layer) {
  const Answer miss = ask({4, store_.get(), true, true});
  EXPECT_EQ(miss.hit_tokens, 0u);
  EXPECT_EQ(miss.save.chunks, 4u);
  EXPECT_EQ(miss.save.bytes, 4 * chunk_bytes());
  EXPECT_EQ(fake_store().layers_readied, 4 * engine_->config().layers);
  expect_cold_bits(miss, "a miss that saves");
  const Answer warm = ask({4, store_.get(), true, true});
  EXPECT_EQ(warm.hit_tokens, 4 * kStoredChunk);
  EXPECT_EQ(warm.load.bytes, 4 * chunk_bytes());
  EXPECT_EQ(warm.load.tier_bytes[static_cast<size_t>(Tier::dram)], 4 * chunk_bytes());
  EXPECT_EQ(warm.save.chunks, 0u);
  EXPECT_TRUE(warm.load.status.ok());
  expect_cold_bits(warm, "warm");
}

TEST_F(KvStoreTest, saving_twice_moves_nothing) {
  ask({0, store_.get(), false, true});
  const Answer again = ask({4, store_.get(), false, true});
  EXPECT_EQ(again.save.chunks, 4u);
  EXPECT_EQ(again.save.duplicates, 4u);
  EXPECT_EQ(again.save.bytes, 0u);
  EXPECT_TRUE(again.save.status.ok()) << again.save.status.to_string();
}

TEST_F(KvStoreTest, saving_at_once_is_the_same) {
  auto sequence = Sequence::allocate(engine_->pool(), 64);
  ASSERT_TRUE(sequence.ok());
  std::memset(engine_->pool()->memory().data(), 1, engine_->pool()->memory().size());
  const SaveReport report = store_->save(std::span(prompt_).first(64), *sequence);
  EXPECT_EQ(report.chunks, 2u);
  EXPECT_EQ(fake_store().objects.at(key(1)), std::string(chunk_bytes(), '\1'));
}

TEST_F(KvStoreTest, a_damaged_chunk_and_all_after_it_are_computed) {
  ask({0, store_.get(), false, true});
  for (uint32_t damaged = 0; damaged < 4; ++damaged) {
    fake_store().damaged = {key(damaged)};
    const Answer answer = ask({4, store_.get()});
    EXPECT_EQ(answer.hit_tokens, damaged * kStoredChunk);
    EXPECT_EQ(answer.load.status.code(), StatusCode::kDataLoss);
    expect_cold_bits(answer, "damaged " + std::to_string(damaged));
  }
}

TEST_F(KvStoreTest, a_node_that_dies_before_or_during_a_fetch_is_a_miss) {
  ask({0, store_.get(), false, true});
  for (uint32_t layer = 0; layer < engine_->config().layers; ++layer) {
    fake_store().failing_layer = layer;
    const Answer answer = ask({4, store_.get()});
    EXPECT_EQ(answer.hit_tokens, 0u);
    EXPECT_EQ(answer.load.status.code(), StatusCode::kUnavailable);
    expect_cold_bits(answer, "died at layer " + std::to_string(layer));
  }
  fake_store().down = true;
  const Answer answer = ask({4, store_.get(), true, true});
  EXPECT_EQ(answer.hit_tokens, 0u);
  EXPECT_EQ(answer.save.failed, 4u);
  EXPECT_EQ(answer.save.status.code(), StatusCode::kUnavailable);
  expect_cold_bits(answer, "down");
}

TEST_F(KvStoreTest, a_plan_gives_the_same_bits_whatever_arrives) {
  ask({0, store_.get(), false, true});
  for (const uint32_t slow : {0u, 1u, 2u, 5u, kHangs}) {
    for (uint32_t damaged = 0; damaged < 16; ++damaged) {
      fake_store().slow_waits = slow;
      fake_store().damaged.clear();
      for (uint32_t chunk = 0; chunk < 4; ++chunk) {
        if ((damaged >> chunk) % 2 != 0) fake_store().damaged.insert(key(chunk));
      }
      const Answer answer = ask({4, store_.get(), true, false, true});
      const std::string what = std::to_string(slow) + " slow, damaged " + std::to_string(damaged);
      ASSERT_TRUE(answer.load.plan.has_value());
      EXPECT_EQ(answer.hit_tokens, answer.load.plan->loaded * kStoredChunk);
      EXPECT_EQ(answer.load.expected_chunks, 4u);
      EXPECT_GE(answer.load.chunks, slow == 0 && damaged == 0 ? 2u : 0u) << what;
      EXPECT_LE(answer.load.chunks, slow == kHangs || damaged == 15 ? 0u : 4u) << what;
      expect_cold_bits(answer, what);
    }
  }
  fake_store().slow_waits = 0;
  fake_store().down = true;
  expect_cold_bits(ask({4, store_.get(), true, false, true}), "down");
}

TEST_F(KvStoreTest, a_refused_put_is_reported_and_the_answer_stands) {
  fake_store().put_code = StatusCode::kResourceExhausted;
  const Answer answer = ask({4, store_.get(), true, true});
  EXPECT_EQ(answer.save.failed, 4u);
  EXPECT_EQ(answer.save.chunks, 0u);
  EXPECT_EQ(answer.save.status.code(), StatusCode::kResourceExhausted);
  expect_cold_bits(answer, "refused");
}

TEST_F(KvStoreTest, a_pool_of_another_shape_is_refused) {
  ModelConfig other = engine_->config();
  other.layers = 2;
  const auto store = KvStore::open(client_.get(), engine_->pool(),
                                   fingerprint_of(other, {"other", "", "", ""}, kStoredChunk), {});
  EXPECT_EQ(store.status().code(), StatusCode::kInvalidArgument);
}
}  // namespace
}  // namespace terrace
