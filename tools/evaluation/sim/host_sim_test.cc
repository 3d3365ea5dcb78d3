// Goal: the simulated host agrees with what can be computed by hand.
// Method: users who ask again and again about documents of equal length.
#include "tools/evaluation/sim/host_sim.h"

#include <gtest/gtest.h>

#include <numeric>

namespace terrace {
namespace {
constexpr uint32_t kBlockTokens = 50;  // the caches take six as one
constexpr uint64_t kDocumentBlocks = 24;
constexpr double kDocumentBytes = kDocumentBlocks * kBlockTokens;  // a token has one byte
constexpr double kPauseSeconds = 100;

class HostSimTest : public ::testing::Test {
 protected:
  HostSimTest() {
    host_.model = {
        .prefill_tokens_per_s = 1200, .position_scale_tokens = 1e18, .kv_bytes_per_token = 1};
    host_.block_tokens = kBlockTokens;
    host_.gpu_bytes = 10 * kDocumentBytes;
  }
  /// Each session has so many questions about one document.
  void make_sessions(int64_t count, int turns) {
    for (int turn = 0; turn < turns; ++turn) {
      for (int64_t session = 0; session < count; ++session) {
        TraceRequest& request = requests_.emplace_back();
        request.time = seconds(turn * static_cast<int64_t>(kPauseSeconds));
        request.session = session;
        request.block_ids.resize(kDocumentBlocks);
        std::iota(request.block_ids.begin(), request.block_ids.end(), session * 100);
      }
    }
    sessions_ = sessions_of(requests_);
  }
  HostFigures simulate(uint32_t users) const {
    return simulate_host(sessions_, host_, users, 90, 1);
  }

  SimulatedHost host_;
  std::vector<TraceRequest> requests_;
  std::vector<UserSession> sessions_;
};

TEST_F(HostSimTest, the_gpus_cache_serves_as_many_users_as_it_holds) {
  make_sessions(20, 500);
  EXPECT_GT(simulate(9).hit_share, 0.99);
  const HostFigures missing = simulate(20);
  EXPECT_LT(missing.hit_share, 0.01);
  EXPECT_NEAR(missing.first_token_s, 1, 0.1);
  EXPECT_NEAR(missing.tokens_per_s, 20 * 1202 / (kPauseSeconds + 1), 2);
}

TEST_F(HostSimTest, dram_alone_adds_to_the_gpus_cache_but_nvme_repeats_it) {
  make_sessions(40, 500);
  const auto users = [this] {
    return most_users([this](uint32_t count) { return simulate(count); }, 0.5).users;
  };
  host_.dram_bytes = 15 * kDocumentBytes;
  // The node also has the running request's document.
  EXPECT_EQ(users(), 15U + 10 - 1);
  host_.dram_bytes = kDocumentBytes;
  host_.nvme_bytes = 15 * kDocumentBytes;
  EXPECT_EQ(users(), 15U);
}

TEST_F(HostSimTest, the_drives_get_each_new_block_once) {
  make_sessions(1000, 4);
  host_.dram_bytes = kDocumentBytes;
  host_.nvme_bytes = 100 * kDocumentBytes;
  const double sessions_per_day = 10 * 86'400 / (4 * kPauseSeconds + 1);
  EXPECT_NEAR(simulate(10).nvme_bytes_per_day / kDocumentBytes / sessions_per_day, 1, 0.05);
}

TEST_F(HostSimTest, a_prompt_longer_than_the_context_loses_its_end) {
  make_sessions(3, 1);
  host_.context_tokens = 700;
  host_.gpu_bytes = gpu_bytes_min(sessions_, host_);
  EXPECT_EQ(host_.gpu_bytes, 900);
  EXPECT_NEAR(simulate(1).first_token_s, 700.0 / 1200, 0.01);
}

TEST(MostUsers, finds_the_last_count_within_the_goal) {
  const auto latency_is_users = [](uint32_t users) { return HostFigures{users, 1.0 * users}; };
  EXPECT_EQ(most_users(latency_is_users, 0.5).users, 0U);
  EXPECT_EQ(most_users(latency_is_users, 23.5).users, 23U);
  EXPECT_NEAR(most_users(latency_is_users, 1000).users, 985, 15);
  EXPECT_EQ(most_users(latency_is_users, 1e6).users, kHostUsersMax);
}
}  // namespace
}  // namespace terrace
