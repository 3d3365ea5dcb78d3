// Goal: the policy learns from requests which objects return, knows the order of a prompt's objects
// from the request alone, evicts the least valuable end at any time, and values objects as
// `value` does if no request is seen. What it learned survives a restart. Method: requests of
// two kinds, random lives of objects, and two policies one after the other.
#include "storage/policy/prefix_policy.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <deque>

#include "base/system/prng.h"

namespace terrace {
namespace {

using Visit = EvictionPolicy::Visit;
constexpr uint32_t kDomain = 3;
constexpr size_t kChain = 4;

ObjectWorth same_worth(uint64_t name) {
  return {.name = name, .bytes = 1'000'000, .recompute_s = 0.1};
}

/// Requests for kChain blocks each. Those of kind 1 return once after 40 s, those of kind 0 never.
/// Some blocks take longer to compute.
/// The store has all blocks; the object of a block has its name as id.
class TwoKindsOfPrompts {
 public:
  void serve(EvictionPolicy* policy, uint32_t requests) {
    for (uint32_t i = 0; i < requests; ++i) {
      now += seconds(1);
      const uint32_t first = next_ += kChain;
      ask(policy, first, i % 2);
      for (uint32_t id = first; id < first + kChain; ++id) {
        ObjectWorth worth = same_worth(id);
        if (id % 8 == 0) worth.recompute_s *= longer;
        policy->known(id, worth, now);
        policy->entered(Tier::dram, kDomain, id);
      }
      last[i % 2] = first + kChain - 1;
      if (i % 2 == 1) returning_.emplace_back(now + seconds(40), first);
      if (returning_.empty() || returning_.front().first > now) continue;
      const uint32_t back = returning_.front().second;
      returning_.pop_front();
      ask(policy, back, 1);
      for (uint32_t id = back; id < back + kChain; ++id) policy->used(id, now);
    }
  }
  double longer = 2;
  Nanos now = seconds(1000);
  std::array<uint32_t, 2> last{};  // the last new object of each kind

 private:
  void ask(EvictionPolicy* policy, uint32_t first, uint32_t kind) const {
    std::vector<uint64_t> names;
    for (uint32_t id = first; id < first + kChain; ++id) names.push_back(id);
    PromptUse prompt;
    prompt.time_s = std::chrono::duration<double>(now).count();
    prompt.category = kind;
    prompt.names = names;
    policy->requested(prompt);
  }
  uint32_t next_ = 0;
  std::deque<std::pair<Nanos, uint32_t>> returning_;
};

TEST(LearnedPolicyTest, what_returns_is_worth_more) {
  PrefixPolicy policy;
  TwoKindsOfPrompts prompts;
  prompts.serve(&policy, 2000);
  const double returns = policy.value(prompts.last[1], prompts.now + seconds(20));
  EXPECT_GT(returns, 10 * policy.value(prompts.last[0], prompts.now + seconds(20)));
  EXPECT_GT(returns, 10 * policy.value(prompts.last[1], prompts.now + seconds(600))) << "too late";
  const uint64_t youngest = prompts.last[1] - 30 * kChain;  // those of kind 1 have yet to return
  uint32_t seen = 0;
  policy.walk(Tier::dram, kDomain, prompts.now, [&](uint32_t id) {
    EXPECT_FALSE(id > youngest && id / kChain % 2 == 0) << id;
    return ++seen < 1000 ? Visit::taken : Visit::stop;
  });
}

TEST(LearnedPolicyTest, the_request_says_which_object_follows_which) {
  PrefixPolicy policy;
  const std::vector<uint64_t> names = {11, 12, 13, 14};
  PromptUse prompt;
  prompt.time_s = 5;
  prompt.names = names;
  policy.requested(prompt);
  for (uint32_t id = 0; id < 4; ++id) {  // stored in order, and never touched
    policy.known(id, same_worth(names[id]), seconds(5));
    policy.entered(Tier::dram, kDomain, id);
  }
  std::vector<uint32_t> order;
  policy.walk(Tier::dram, kDomain, seconds(6), [&](uint32_t id) {
    order.push_back(id);
    return Visit::taken;
  });
  EXPECT_EQ(order, (std::vector<uint32_t>{3, 2, 1, 0}));
}

TEST(LearnedPolicyTest, evicts_in_lru_order_while_it_is_not_trusted) {
  PrefixPolicy policy;
  TwoKindsOfPrompts prompts;
  prompts.longer = 1;  // what clients state counts in both orders
  prompts.serve(&policy, 2000);
  const auto walk_out_of_order = [&] {  // visits that come after an object with a later use
    uint32_t out_of_order = 0;
    Nanos before{0};
    policy.walk(Tier::dram, kDomain, prompts.now, [&](uint32_t id) {
      const Nanos used = policy.facts(id, prompts.now).last_use;
      out_of_order += used < before ? 1 : 0;
      before = used;
      return Visit::taken;
    });
    return out_of_order;
  };
  EXPECT_GT(walk_out_of_order(), 50U);
  policy.trust(false);
  for (int i = 0; i < 100; ++i) walk_out_of_order();  // each finds new places for some objects
  EXPECT_EQ(walk_out_of_order(), 0U);
  EXPECT_GT(policy.value(prompts.last[0], prompts.now), policy.value(0, prompts.now));
  EXPECT_TRUE(policy.worth(prompts.last[0], Tier::nvme, 1, prompts.now)) << "as LRU admits all";
  policy.trust(true);
  for (int i = 0; i < 100; ++i) walk_out_of_order();
  EXPECT_GT(walk_out_of_order(), 50U);
}

TEST(LearnedPolicyTest, of_objects_with_equal_prospects_the_oldest_leaves) {
  PrefixPolicy policy;
  Nanos now = seconds(10);
  for (uint32_t id = 0; id < 100; ++id) {
    now += microseconds(10);
    policy.known(99 - id, same_worth(id), now);  // the newest has the lowest id
    policy.entered(Tier::dram, kDomain, 99 - id);
  }
  std::vector<uint32_t> order;
  policy.walk(Tier::dram, kDomain, now, [&](uint32_t id) {
    order.push_back(id);
    return Visit::taken;
  });
  ASSERT_EQ(order.size(), 100U);
  EXPECT_TRUE(std::is_sorted(order.rbegin(), order.rend()));
}

TEST(LearnedPolicyTest, without_requests_it_values_objects_as_value_does) {
  PrefixPolicy learned;
  PrefixPolicy value(PolicyKind::value);
  Prng prng(5);
  Nanos now = seconds(10);
  for (uint32_t id = 0; id < 500; ++id) {
    for (EvictionPolicy* policy :
         {static_cast<EvictionPolicy*>(&learned), static_cast<EvictionPolicy*>(&value)}) {
      policy->known(id, same_worth(id), now);
      policy->entered(Tier::nvme, kDomain, id);
    }
    const auto other = static_cast<uint32_t>(prng.below(id + 1));
    now += milliseconds(prng.below(3000));
    learned.used(other, now);
    value.used(other, now);
  }
  for (uint32_t id = 0; id < 500; ++id) {
    EXPECT_DOUBLE_EQ(learned.value(id, now), value.value(id, now));
  }
}

/// The value of the next object to leave, relative to the least value of all ends.
double excess_of_next(const PrefixPolicy& policy, uint32_t ids, Nanos now) {
  double least = 1e300;
  for (uint32_t id = 0; id < ids; ++id) least = std::min(least, policy.value(id, now));
  double next = 0;
  policy.walk(Tier::dram, kDomain, now, [&](uint32_t id) {
    next = policy.value(id, now);
    return Visit::stop;
  });
  return next / least;
}

TEST(LearnedPolicyTest, the_least_valuable_leaves_first_whatever_the_time) {
  constexpr uint32_t kIds = 300;
  for (uint64_t seed = 1; seed <= 5; ++seed) {
    Prng prng(seed);
    PrefixPolicy policy;
    Nanos now = seconds(1);
    for (uint32_t id = 0; id < kIds; ++id) {
      ObjectWorth worth = same_worth(id);
      worth.recompute_s = 0.01 * static_cast<double>(1 + prng.below(100));
      policy.known(id, worth, now);
      policy.entered(Tier::dram, kDomain, id);
    }
    for (int step = 0; step < 2000; ++step) {
      now += milliseconds(prng.below(2000));
      policy.used(static_cast<uint32_t>(prng.below(kIds)), now);
      // The model changes all values when it has seen 1024 uses. The order follows when the ages
      // have grown by half.
      const bool settled = step > 300 && step < 700;
      if (!settled || step % 10 != 0) continue;
      // A value falls by up to a third before the policy looks at it again.
      ASSERT_LT(excess_of_next(policy, kIds, now), 1.6) << "seed " << seed << " step " << step;
    }
  }
}

TEST(LearnedPolicyTest, what_it_learned_survives_a_restart) {
  PrefixPolicy before;
  TwoKindsOfPrompts prompts;
  prompts.serve(&before, 2000);
  UseScan scan(prompts.now);
  std::optional<ReuseStats> memory;
  while (!memory) memory = before.remember_step(&scan);
  PrefixPolicy after;
  ASSERT_TRUE(after.recall(*memory, prompts.now));  // the clock goes on
  for (const uint32_t id : prompts.last) after.known_again(id, same_worth(id), prompts.now);
  after.recall_over();
  EXPECT_EQ(after.learner().parameters(), before.learner().parameters());
  const double returns = after.value(prompts.last[1], prompts.now);
  EXPECT_NEAR(returns / before.value(prompts.last[1], prompts.now), 1, 0.3);
  EXPECT_GT(returns, 5 * after.value(prompts.last[0], prompts.now));
  PrefixPolicy refuses;
  memory->learned->weights.pop_back();
  EXPECT_FALSE(refuses.recall(*memory, prompts.now));
  EXPECT_EQ(refuses.learner().parameters(), PrefixPolicy().learner().parameters());
}

TEST(LearnedPolicyTest, takes_over_what_others_learned) {
  PrefixPolicy one;
  TwoKindsOfPrompts prompts;
  prompts.serve(&one, 2000);
  PrefixPolicy other;
  ASSERT_TRUE(other.learner().adopt(one.learner().parameters()));
  EXPECT_EQ(other.learner().parameters(), one.learner().parameters());
  EXPECT_FALSE(other.learner().adopt({}));
  EXPECT_EQ(PrefixPolicy(PolicyKind::value).learning(), nullptr);
}
}  // namespace
}  // namespace terrace
