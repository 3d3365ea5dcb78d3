// Goal: simulations that share a trace give the same results in any number of threads. Method:
// every policy on a generated trace, in one thread and in four.
#include <gtest/gtest.h>

#include "tools/evaluation/sim/cache_sim.h"
#include "tools/trace/trace_generator.h"

namespace terrace {
namespace {

#ifdef TERRACE_SANITIZED
constexpr uint32_t kSharedRequests = 400;  // enough to fill the larger cache
#else
constexpr uint32_t kSharedRequests = 1500;
#endif

TEST(CacheSimThreads, do_not_change_the_results) {
  const CacheTrace trace(generate_trace({.requests = kSharedRequests}, 5), 512);
  std::vector<CacheSimJob> jobs;
  for (const std::string& policy : sim_policies()) {
    jobs.push_back({policy, 100});
    jobs.push_back({policy, 3000});
  }
  const std::vector<CacheSimCounts> one = run_cache_sims(trace, jobs, {}, 1);
  const std::vector<CacheSimCounts> many = run_cache_sims(trace, jobs, {}, 4);
  for (size_t i = 0; i < jobs.size(); ++i) {
    EXPECT_EQ(one[i].prefix_hits, many[i].prefix_hits) << jobs[i].policy;
    EXPECT_EQ(one[i].writes, many[i].writes) << jobs[i].policy;
  }
}
}  // namespace
}  // namespace terrace
