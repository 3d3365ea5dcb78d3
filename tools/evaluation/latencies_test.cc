// Goal: percentiles are at most 1 % above the true value and never below it. Method: comparison
// with a sorted list of random durations.
#include "tools/evaluation/latencies.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>

#include "base/system/prng.h"

namespace terrace {
namespace {

TEST(Latencies, agree_with_a_sorted_list) {
  for (uint64_t seed = 0; seed < 50; ++seed) {
    Prng random(seed);
    Latencies all;
    Latencies first;
    Latencies second;
    std::vector<int64_t> sorted;
    for (int i = 0; i < 3000; ++i) {
      const auto ns = static_cast<int64_t>(random.next() >> (1 + random.below(60)));
      sorted.push_back(ns);
      all.record(Nanos(ns));
      (random.chance(50) ? first : second).record(Nanos(ns));
    }
    std::sort(sorted.begin(), sorted.end());
    first.merge(second);
    for (const double per_mille : {0.0, 1.0, 500.0, 900.0, 990.0, 999.0, 1000.0}) {
      const double rank = std::ceil(per_mille / 1000 * static_cast<double>(sorted.size()));
      const int64_t truth = sorted[static_cast<size_t>(std::max(1.0, rank)) - 1];
      const int64_t said = all.percentile(per_mille).count();
      EXPECT_GE(said, truth) << "seed " << seed << " p " << per_mille;
      EXPECT_LE(static_cast<double>(said), static_cast<double>(truth) * 1.01)
          << "seed " << seed << " p " << per_mille;
      EXPECT_EQ(first.percentile(per_mille).count(), said) << "seed " << seed;
    }
    EXPECT_EQ(all.max().count(), sorted.back()) << "seed " << seed;
  }
}

TEST(Latencies, edges_are_defined) {
  Latencies none;
  EXPECT_EQ(none.percentile(999).count(), 0);
  EXPECT_EQ(none.mean().count(), 0);
  Latencies one;
  one.record(Nanos(-5));
  EXPECT_EQ(one.percentile(500).count(), 0);
  one.record(Nanos(INT64_MAX));
  EXPECT_EQ(one.percentile(1000).count(), INT64_MAX);
}
}  // namespace
}  // namespace terrace
