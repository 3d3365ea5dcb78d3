// Goal: the learner finds the true rates of documents, tells documents from conversations, and
// keeps its saved and merged formats. Method: Poisson processes with known rates, and short series
// of requests.
#include "storage/policy/learned/popularity_model.h"

#include <gtest/gtest.h>

#include <cmath>
#include <map>

#include "storage/policy/prefix_policy.h"

namespace terrace {
namespace {

class PopularityTest : public ::testing::Test {
 protected:
  /// Whether the learner takes the request for documents.
  bool ask(const std::vector<uint64_t>& names, double after_s = 1) {
    policy_.requested({.time_s = now_s_ += after_s, .names = names});
    for (size_t i = 0; i < names.size(); ++i) {
      const auto [id, is_new] = ids_.try_emplace(names[i], static_cast<uint32_t>(ids_.size()));
      if (is_new) {
        policy_.known(id->second, {.name = names[i], .bytes = 1}, now());
        policy_.entered(Tier::dram, 0, id->second);
      } else {
        policy_.used(id->second, now());
      }
      if (i > 0) policy_.follows(id->second, ids_[names[i - 1]]);
    }
    return PopularityModel::rates(policy_.learner().outlook(names.back(), now_s_));
  }
  Nanos now() const { return std::chrono::round<Nanos>(std::chrono::duration<double>(now_s_)); }
  PolicyFacts facts(uint64_t name) { return policy_.facts(ids_.at(name), now()); }
  /// Documents `first` to `first` + 9 get half of the requests, and the next 200 the other half.
  void ask_by_popularity(uint64_t first, int requests, double gap_s) {
    for (int i = 0; i < requests; ++i) {
      const uint64_t document = random_.chance(50) ? random_.below(10) : 10 + random_.below(200);
      ask({first + document}, -gap_s * std::log(1 - random_.unit()));
    }
  }
  /// The geometric mean of the documents' expected uses per second.
  double mean_rate(uint64_t first, uint64_t count) {
    double sum = 0;
    for (uint64_t i = 0; i < count; ++i) sum += std::log(facts(first + i).uses_per_s);
    return std::exp(sum / static_cast<double>(count));
  }

  PrefixPolicy policy_;
  std::map<uint64_t, uint32_t> ids_;
  Prng random_{1};
  double now_s_ = 0;
};

class PopularityRateTest : public PopularityTest, public ::testing::WithParamInterface<double> {};

TEST_P(PopularityRateTest, learns_the_rates_of_documents_and_forgets_those_that_are_over) {
  const double gap_s = GetParam();
  const double high = 0.5 / 10 / gap_s, low = 0.5 / 200 / gap_s;
  ask_by_popularity(1, 20'000, gap_s);
  EXPECT_NEAR(mean_rate(1, 10) / high, 1, 0.3);
  EXPECT_NEAR(mean_rate(11, 200) / low, 1, 0.3);
  ask_by_popularity(1001, 4000, gap_s);
  EXPECT_NEAR(mean_rate(1001, 10) / high, 1, 0.3);
  EXPECT_LT(mean_rate(1, 10), 0.2 * low);
}
INSTANTIATE_TEST_SUITE_P(SecondsBetweenRequests, PopularityRateTest, ::testing::Values(0.1, 300));

TEST_F(PopularityTest, a_document_follows_no_other_but_keeps_its_own_order) {
  // Document n has the blocks 10 n and 10 n + 1.
  ASSERT_FALSE(ask({10, 11, 20, 21}));
  ASSERT_EQ(facts(20).parent, ids_[11]);
  EXPECT_TRUE(ask({30, 31, 20, 21}));
  EXPECT_TRUE(ask({30, 31, 20, 21}));
  EXPECT_EQ(facts(20).parent, std::nullopt);
  EXPECT_EQ(facts(21).parent, ids_[20]);
}

TEST_F(PopularityTest, conversations_with_retries_are_no_documents) {
  for (uint64_t conversation = 1; conversation <= 50; ++conversation) {
    std::vector<uint64_t> prompt;
    for (uint64_t turn = 0; turn < 4; ++turn) {
      prompt.push_back(100 * conversation + turn);
      ASSERT_FALSE(ask(prompt));
      if (turn == conversation % 4) {
        ASSERT_FALSE(ask(prompt));
      }
    }
  }
}

TEST_F(PopularityTest, a_conversation_among_documents_stays_one) {
  ask_by_popularity(1, 200, 1);
  EXPECT_TRUE(ask({5000, 5001}));
  EXPECT_FALSE(ask({5000, 5001, 5002}));
}

TEST_F(PopularityTest, a_conversation_with_a_long_pause_is_a_document_only_beside_documents) {
  std::vector<uint64_t> prompt;
  const auto next_turn = [&] {
    prompt.push_back(5000 + prompt.size());
    return ask(prompt, 7200);
  };
  for (int turn = 0; turn < 20; ++turn) ASSERT_FALSE(next_turn());
  ask_by_popularity(1, 200, 1);
  EXPECT_TRUE(next_turn());
}

TEST_F(PopularityTest, a_lookup_of_the_rest_of_a_prompt_does_not_cut_its_prefix_order) {
  ask_by_popularity(1, 200, 1);
  ask({5000, 5001, 5002});
  ask({5001, 5002});
  ask({5000, 5001, 5002});
  EXPECT_EQ(facts(5001).parent, ids_[5000]);
}

TEST_F(PopularityTest, the_first_document_of_a_request_counts_once) {
  ask_by_popularity(1, 200, 1);
  ask({5000, 5001});
  ask({5000}, 0.001);
  EXPECT_EQ(policy_.learner().outlook(5000, now_s_), PopularityModel::outlook_of(1, -1));
}

TEST_F(PopularityTest, saved_statistics_have_the_uses_and_only_released_classes) {
  for (int i = 0; i < 20; ++i) ask({7});
  ASSERT_TRUE(ask({7}));
  UseScan scan(now());
  std::optional<ReuseStats> saved;
  while (!saved) saved = policy_.remember_step(&scan);
  ASSERT_EQ(saved->objects.size(), 1u);
  EXPECT_EQ(saved->objects[0].outlook, Outlook());
  EXPECT_EQ(saved->learned->weights.size(), 1376u);
  EXPECT_EQ(saved->learned->gaps.size(), 4000u);

  PrefixPolicy next;
  ASSERT_TRUE(next.recall(*saved, now()));
  const uint64_t name = 7;
  next.requested({.time_s = now_s_ + 1, .names = {&name, 1}});
  EXPECT_EQ(next.learner().outlook(name, now_s_ + 1).gap_class,
            PopularityModel::outlook_of(22, 1).gap_class);
}
}  // namespace
}  // namespace terrace
