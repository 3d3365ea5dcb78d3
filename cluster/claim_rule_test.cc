// Goal: claims pay only where conversations miss, and stay on their engines.
// Method: conversations that grow by one block in each turn.
#include "cluster/claim_rule.h"

#include <gtest/gtest.h>

#include <map>

#include "base/system/prng.h"

namespace terrace {
namespace {
constexpr NamespaceId kModel{1};
constexpr uint64_t kConversations = 10;

class ClaimRuleTest : public ::testing::Test {
 protected:
  ClaimRule::Request next_turn(uint64_t conversation, uint64_t engine) {
    std::vector<uint64_t>& names = prompts_[conversation];
    names.push_back(prng_.next());
    return {kModel, engine, names};
  }
  /// Every `miss_period`th turn misses, and every `move_period`th one changes its engine.
  void run(uint64_t turns, uint64_t miss_period, uint64_t move_period) {
    for (uint64_t turn = 1; turn <= turns; ++turn) {
      const uint64_t conversation = turn % kConversations;
      if (turn % move_period == 0) ++engines_[conversation];
      const ClaimRule::Request request = next_turn(conversation, engines_[conversation]);
      rule_.requested(request, turn % miss_period == 0 ? 0 : request.names.size() - 1);
    }
  }
  static constexpr uint64_t kNever = ~uint64_t{0};
  ClaimRule rule_;
  Prng prng_{1};
  std::map<uint64_t, std::vector<uint64_t>> prompts_;
  std::map<uint64_t, uint64_t> engines_;
};

TEST_F(ClaimRuleTest, first_turns_and_hits_need_no_claims) {
  run(200, kNever, kNever);
  EXPECT_FALSE(rule_.claims_pay(kModel));
}

TEST_F(ClaimRuleTest, misses_make_them_pay_until_they_are_long_ago) {
  run(kConversations + 8, 1, kNever);
  EXPECT_FALSE(rule_.claims_pay(kModel)) << "too few returns to rule out moves";
  run(100, 19, kNever);
  EXPECT_TRUE(rule_.claims_pay(kModel));
  EXPECT_FALSE(rule_.claims_pay(NamespaceId{2}));
  run(2000, kNever, kNever);
  EXPECT_FALSE(rule_.claims_pay(kModel));
}

TEST_F(ClaimRuleTest, moves_must_be_much_rarer_than_misses) {
  run(500, 7, 97);
  EXPECT_TRUE(rule_.claims_pay(kModel));
  run(500, 7, 11);
  EXPECT_FALSE(rule_.claims_pay(kModel));
}

TEST_F(ClaimRuleTest, a_move_counts_also_if_the_conversation_gets_another_home) {
  run(100, 19, kNever);
  for (uint64_t each = 0; each < kConversations; ++each) rule_.searched(next_turn(each, 0));
  EXPECT_TRUE(rule_.claims_pay(kModel));
  for (uint64_t each = 0; each < kConversations; ++each) rule_.searched(next_turn(each, 1));
  EXPECT_FALSE(rule_.claims_pay(kModel));
}

TEST_F(ClaimRuleTest, the_moves_of_a_restart_are_soon_forgotten) {
  run(300, 19, kNever);
  run(kConversations, kNever, 1);
  EXPECT_FALSE(rule_.claims_pay(kModel));
  run(300, 19, kNever);
  EXPECT_TRUE(rule_.claims_pay(kModel));
}

TEST_F(ClaimRuleTest, a_system_prompt_on_many_engines_is_one_move) {
  run(300, 7, kNever);
  const std::vector<uint64_t> system_prompt{11, 12, 13, 14};
  rule_.requested({kModel, 0, system_prompt}, 0);
  for (uint64_t engine = 1; engine < 500; ++engine) {
    rule_.requested({kModel, engine, system_prompt}, system_prompt.size());
  }
  EXPECT_TRUE(rule_.claims_pay(kModel));
}

TEST_F(ClaimRuleTest, a_forgotten_namespace_begins_anew) {
  run(100, 7, kNever);
  rule_.forget(kModel);
  EXPECT_FALSE(rule_.claims_pay(kModel));
}
}  // namespace
}  // namespace terrace
