#include "storage/policy/guard/policy_guard.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <map>
#include <vector>

#include "base/system/prng.h"
#include "tools/evaluation/sim/baselines/baselines.h"
#include "tools/evaluation/sim/node_policy_cache.h"

namespace terrace {
namespace {

constexpr size_t kBlocksEach = 10;
constexpr double kHour = 3600;
constexpr double kRequestsPerSecond = 3;

/// Three requests per second. Half of them begin a conversation of kind 0, half of kind 1, and only
/// one kind ever returns: first kind 0, mostly much later, then after `inverts_s` kind 1, within
/// minutes, and so on. So what was learned of a kind is wrong after each inversion.
class MisleadingTrace {
 public:
  MisleadingTrace(uint64_t seed, double inverts_s, double gap_s)
      : random_(seed), inverts_s_(inverts_s), gap_s_(gap_s) {}

  /// The blocks are valid until the next call.
  BlockRequest next() {
    now_s_ += 1 / kRequestsPerSecond;
    if (!waiting_.empty() && waiting_.begin()->first <= now_s_) {
      current_ = waiting_.extract(waiting_.begin()).mapped();
      current_.turn = 2;
    } else {
      current_ = {static_cast<uint32_t>(random_.below(2)), 1, ++sessions_, {}};
      for (size_t i = 0; i < kBlocksEach; ++i) current_.blocks.push_back(next_block_++);
      if (current_.kind == static_cast<uint32_t>(now_s_ / inverts_s_) % 2) {
        waiting_.emplace(now_s_ + gap(current_.kind), current_);
      }
    }
    BlockRequest request;
    request.time_s = now_s_;
    request.category = current_.kind;
    request.turn = current_.turn;
    request.session = current_.session;
    request.input_tokens = kBlocksEach * uint64_t{request.block_tokens};
    request.blocks = current_.blocks;
    return request;
  }

 private:
  struct Turn {
    uint32_t kind = 0;
    int64_t turn = 1;
    int64_t session = 0;
    std::vector<uint32_t> blocks;
  };
  double gap(uint32_t kind) {
    return kind == 0 ? 30 * std::pow(40'000.0 / 30, random_.unit())
                     : gap_s_ * (0.5 + random_.unit());
  }
  Prng random_;
  const double inverts_s_;
  const double gap_s_;
  double now_s_ = 0;
  uint32_t next_block_ = 0;
  int64_t sessions_ = 0;
  std::multimap<double, Turn> waiting_;
  Turn current_;
};

size_t prefix_hits(const BlockPolicy& cache, const BlockRequest& request) {
  size_t hits = 0;
  while (hits < request.blocks.size() && cache.has(request.blocks[hits])) ++hits;
  return hits;
}

/// The simulator's policy `learned` with the guard that a node has.
class GuardedCache {
 public:
  explicit GuardedCache(uint64_t capacity)
      : cache_(capacity, PolicyKind::learned, false),
        shadows_(&cache_.policy().learning()->learner()) {
    shadows_.resize(capacity);
    cache_.policy().learning()->trust(false);
  }
  size_t serve(const BlockRequest& request) {
    const size_t found = prefix_hits(cache_, request);
    cache_.serve(request);
    names_.clear();
    for (const uint32_t block : request.blocks) names_.push_back(name_of_block(block));
    const SampledHits hits = shadows_.used(names_, found);
    for (const uint64_t name : names_) shadows_.stored(name, 1);
    cache_.policy().learning()->trust(guard_.add(hits));
    return found;
  }
  const PolicyGuard& guard() const { return guard_; }

 private:
  NodePolicyCache cache_;
  ShadowCaches shadows_;
  PolicyGuard guard_;
  std::vector<uint64_t> names_;
};

/// By how many points the hits of a cache were behind those of LRU in its worst hour.
class WorstHour {
 public:
  void add(double time_s, size_t lru, size_t hits) {
    const auto slice = static_cast<size_t>(time_s / kSlice);
    if (behind_.size() <= slice) behind_.resize(slice + 1);
    behind_[slice] += static_cast<double>(lru) - static_cast<double>(hits);
  }
  double points() const {
    double worst = 0;
    for (size_t begin = 0; begin + kSlices <= behind_.size(); ++begin) {
      double sum = 0;
      for (size_t i = 0; i < kSlices; ++i) sum += behind_[begin + i];
      worst = std::max(worst, 100 * sum / (kHour * kRequestsPerSecond * kBlocksEach));
    }
    return worst;
  }

 private:
  static constexpr size_t kSlices = 30;
  static constexpr double kSlice = kHour / kSlices;
  std::vector<double> behind_;
};

TEST(PolicyGuard, bounds_the_cost_of_misleading_features) {
  double worst_unguarded = 0;
  for (const uint64_t seed : {uint64_t{1}, uint64_t{2}}) {
    MisleadingTrace trace(seed, 3 * kHour, 240);
    constexpr uint64_t kCapacity = 10'000;
    const auto lru = make_lru(kCapacity);
    NodePolicyCache learned(kCapacity, PolicyKind::learned, false);
    GuardedCache guarded(kCapacity);
    WorstHour unguarded_hour;
    WorstHour guarded_hour;
    double learned_hits = 0;
    double guarded_hits = 0;
    for (BlockRequest request = trace.next(); request.time_s < 7.5 * kHour;
         request = trace.next()) {
      const size_t lru_hits = prefix_hits(*lru, request);
      const size_t hits = prefix_hits(learned, request);
      lru->serve(request);
      learned.serve(request);
      const size_t with_guard = guarded.serve(request);
      unguarded_hour.add(request.time_s, lru_hits, hits);
      guarded_hour.add(request.time_s, lru_hits, with_guard);
      learned_hits += static_cast<double>(hits);
      guarded_hits += static_cast<double>(with_guard);
    }
    EXPECT_LE(guarded_hour.points(), 3) << "seed " << seed;
    EXPECT_GE(guarded.guard().losses(), 1U);
    EXPECT_LE(guarded.guard().losses(), 4U) << "it changes its mind too often";
    EXPECT_TRUE(guarded.guard().trusted()) << "the learned policy leads again";
    EXPECT_GT(guarded_hits, 0.98 * learned_hits) << "and its lead is used";
    worst_unguarded = std::max(worst_unguarded, unguarded_hour.points());
  }
  EXPECT_GT(worst_unguarded, 5) << "the trace does not mislead, so this test shows nothing";
}

/// Requests of 10 blocks. In `percent` of them, one cache hits twice as much as the others.
bool run_guard(PolicyGuard* guard, int requests, uint32_t SampledHits::*more, uint32_t percent) {
  Prng random(3);
  for (; requests > 0; --requests) {
    SampledHits hits{.asked = 10, .real = 5, .lru = 5, .twice = 5, .learned = 5};
    if (random.chance(percent)) hits.*more += 5;
    guard->add(hits);
  }
  return guard->trusted();
}

TEST(PolicyGuard, trusts_the_learned_order_only_while_it_leads) {
  PolicyGuard guard;
  EXPECT_FALSE(run_guard(&guard, 1000, &SampledHits::learned, 0));
  EXPECT_TRUE(run_guard(&guard, 20'000, &SampledHits::learned, 20));
  EXPECT_NEAR(guard.gain(), 0.2, 0.02);
  EXPECT_FALSE(run_guard(&guard, 20'000, &SampledHits::learned, 0));
  EXPECT_EQ(guard.losses(), 0U);
}

TEST(PolicyGuard, distrusts_a_policy_that_is_behind_and_returns_when_it_leads) {
  PolicyGuard guard;
  EXPECT_TRUE(run_guard(&guard, 7200, &SampledHits::learned, 20));
  EXPECT_FALSE(run_guard(&guard, 50, &SampledHits::lru, 50));
  EXPECT_EQ(guard.losses(), 1U);
  EXPECT_TRUE(run_guard(&guard, 600, &SampledHits::learned, 20));
  // It fails again at once, so it must lead for twice as long.
  EXPECT_FALSE(run_guard(&guard, 50, &SampledHits::lru, 50));
  EXPECT_FALSE(run_guard(&guard, 900, &SampledHits::learned, 20));
  EXPECT_TRUE(run_guard(&guard, 400, &SampledHits::learned, 20));
}

TEST(PolicyGuard, ignores_chance_and_small_samples) {
  Prng random(5);
  PolicyGuard guard;
  for (int request = 0; request < 50'000; ++request) {  // equal orders that hit different requests
    SampledHits hits{.asked = 50};
    hits.learned = random.chance(50) ? 50 : 0;
    hits.lru = hits.real = random.chance(50) ? 50 : 0;
    ASSERT_FALSE(guard.add(hits)) << request;
  }
  PolicyGuard idle;
  EXPECT_FALSE(idle.add({.asked = 10, .learned = 10}));
}

TEST(PolicyGuard, takes_the_turns_of_a_few_conversations_for_chance) {
  constexpr int kConversations = 4;
  constexpr int kTurns = 12;
  constexpr int kOtherRequests = 100;
  PolicyGuard in_bursts;
  PolicyGuard spread;
  for (int conversation = 0; conversation < kConversations; ++conversation) {
    EXPECT_FALSE(run_guard(&in_bursts, kTurns, &SampledHits::learned, 100));
    run_guard(&in_bursts, kOtherRequests, &SampledHits::learned, 0);
    for (int turn = 0; turn < kTurns; ++turn) {
      run_guard(&spread, 1, &SampledHits::learned, 100);
      run_guard(&spread, kOtherRequests / kTurns, &SampledHits::learned, 0);
    }
  }
  EXPECT_TRUE(spread.trusted());
}

TEST(PolicyGuard, the_lead_of_the_fleet_helps_an_own_lead_but_does_not_replace_it) {
  PolicyGuard alone;
  EXPECT_FALSE(run_guard(&alone, 4, &SampledHits::learned, 100));
  PolicyGuard guard;
  guard.set_fleet_lead(1e9);
  EXPECT_FALSE(run_guard(&guard, 100, &SampledHits::learned, 0));
  EXPECT_TRUE(run_guard(&guard, 4, &SampledHits::learned, 100));
}

TEST(PolicyGuard, a_new_node_follows_the_fleet_until_its_own_requests_tell) {
  PolicyGuard guard;
  guard.set_fleet_lead(4);
  EXPECT_FALSE(run_guard(&guard, 9, &SampledHits::lru, 100));
  EXPECT_TRUE(run_guard(&guard, 8, &SampledHits::learned, 100));
  EXPECT_LT(guard.lead(), 0);
  EXPECT_FALSE(run_guard(&guard, 2100, &SampledHits::learned, 0));
}

TEST(PolicyGuard, a_few_losses_in_a_row_end_the_order_of_the_fleet) {
  PolicyGuard guard;
  guard.set_fleet_lead(4);
  EXPECT_TRUE(run_guard(&guard, 1, &SampledHits::learned, 100));
  for (int request = 0; request < 6; ++request) {
    guard.add({.asked = 10, .real = 5, .lru = 5, .twice = 5, .learned = 0});
  }
  EXPECT_FALSE(guard.trusted());
}
}  // namespace
}  // namespace terrace
