#include "storage/policy/guard/shadow_caches.h"

#include <gtest/gtest.h>

#include <cmath>
#include <vector>

#include "base/system/prng.h"
#include "tools/evaluation/sim/baselines/baselines.h"

namespace terrace {
namespace {

size_t hits_of(const BlockPolicy& cache, const BlockRequest& request) {
  size_t hits = 0;
  for (const uint32_t block : request.blocks) hits += cache.has(block) ? 1 : 0;
  return hits;
}

TEST(ShadowLru, hits_like_lru_at_both_sizes_though_it_follows_a_sample) {
  constexpr uint64_t kCapacity = 40'000;
  const auto lru = make_lru(kCapacity);
  const auto twice = make_lru(2 * kCapacity);
  ShadowCaches shadows;
  shadows.resize(kCapacity * 1000);
  Prng random(9);
  double real = 0;
  double real_twice = 0;
  SampledHits all;
  uint64_t asked = 0;
  std::vector<uint32_t> blocks(4);
  std::vector<uint64_t> names(4);
  for (int i = 0; i < 300'000; ++i) {  // 200,000 prompts of 4 blocks; the first ones are popular
    const auto prompt = static_cast<uint32_t>(200'000 * std::pow(random.unit(), 3));
    for (uint32_t b = 0; b < 4; ++b) {
      blocks[b] = 4 * prompt + b;
      names[b] = Prng(blocks[b]).next();
    }
    BlockRequest request;
    request.blocks = blocks;
    const SampledHits hits = shadows.used(names, 0);
    for (const uint64_t name : names) shadows.stored(name, 1000);
    if (i >= 100'000) {
      real += static_cast<double>(hits_of(*lru, request));
      real_twice += static_cast<double>(hits_of(*twice, request));
      all.asked += hits.asked;
      all.lru += hits.lru;
      all.twice += hits.twice;
      asked += 4;
    }
    lru->serve(request);
    twice->serve(request);
  }
  EXPECT_EQ(shadows.one_in(), 16U) << "8,192 objects of twice 40,000";
  const double scale = 1.0 / static_cast<double>(asked);
  // A popular block is in the sample or not, which changes the number of references in it. Such
  // blocks are hits in every cache, so the difference of two caches does not depend on them.
  const double expected = static_cast<double>(asked) / 16;
  const double popular = expected - all.asked;
  EXPECT_NEAR((all.lru + popular) / expected, real * scale, 0.01);
  EXPECT_NEAR((all.twice + popular) / expected, real_twice * scale, 0.01);
  EXPECT_NEAR((all.twice - all.lru) / expected, (real_twice - real) * scale, 0.01);
  EXPECT_GT(real_twice, 1.1 * real);
}

/// Nobody stores an object that the real cache has, although a shadow cache may have evicted it.
TEST(ShadowCaches, get_what_the_real_cache_kept_when_it_is_used) {
  ReuseLearner learner;
  ShadowCaches shadows(&learner);
  shadows.resize(10'000);
  Prng random(7);
  double now_s = 0;
  std::vector<uint64_t> names(10);
  const auto request = [&](size_t found) {
    learner.learn({.time_s = ++now_s, .names = names});
    const SampledHits hits = shadows.used(names, found);
    for (size_t i = found; i < names.size(); ++i) shadows.stored(names[i], 100);
    return hits;
  };
  for (uint64_t& name : names) name = random.next();
  const std::vector<uint64_t> kept = names;
  request(0);
  for (int i = 0; i < 100; ++i) {
    for (uint64_t& name : names) name = random.next();
    request(0);
  }
  names = kept;
  SampledHits hits = request(10);
  EXPECT_EQ(hits.real, 10U);
  EXPECT_EQ(hits.twice, 0U);
  hits = request(10);
  EXPECT_EQ(hits.lru, 10U);
  EXPECT_EQ(hits.learned, 10U);
}

TEST(ShadowLru, survives_names_that_are_not_uniform) {
  ShadowLru lru(16);
  lru.resize(1 << 20);
  for (uint64_t i = 0; i < 100'000; ++i) lru.stored(i << 40, 1);
  EXPECT_EQ(lru.used(uint64_t{99'999} << 40), ShadowLru::Hit::yes);
  EXPECT_EQ(lru.used(0), ShadowLru::Hit::no);
}
}  // namespace
}  // namespace terrace
