// Goal: every policy keeps to its capacity, gives the same result each time and survives odd
// traces. Its hit rates are those that others computed. Method: generated traces, some with
// defects, and two real traces with published hit rates. TERRACE_TRACES names their directory;
// without it the tests of these two are skipped.
#include "tools/evaluation/sim/cache_sim.h"

#include <gtest/gtest.h>

#include <cmath>
#include <cstdlib>
#include <map>

#include "base/system/prng.h"
#include "storage/policy/baselines/baselines.h"
#include "storage/policy/learned/learned_cache.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {
namespace {

std::vector<TraceRequest> conversations(uint32_t requests, uint64_t seed) {
  TraceShape shape;
  shape.requests = requests;
  return generate_trace(shape, seed);
}

/// Clocks that jump back, broken prefixes, blocks twice in a request, missing fields, no blocks.
std::vector<TraceRequest> damaged(uint64_t seed) {
  std::vector<TraceRequest> requests = conversations(600, seed);
  Prng random(seed);
  for (TraceRequest& request : requests) {
    const uint64_t defect = random.below(12);
    if (defect == 0) request.time = Nanos(0);
    if (defect == 1) request.time = request.time * 1000;
    if (defect == 2) std::reverse(request.block_ids.begin(), request.block_ids.end());
    if (defect == 3) request.block_ids.push_back(request.block_ids.front());
    if (defect == 4) request.block_ids.insert(request.block_ids.end(), 3, request.block_ids.back());
    if (defect == 5) request.input_tokens = request.output_tokens = 0;
    if (defect == 6) request.input_tokens = request.output_tokens = ~uint64_t{0};
    if (defect == 7) request.turn = request.session = -1;
    if (defect == 8) request.category = ~uint32_t{0};
    if (defect == 9) request.turn = std::numeric_limits<int64_t>::max();
    if (defect == 10) request.block_ids.clear();
  }
  return requests;
}

double percent(uint64_t part, const CacheTrace& trace) {
  return 100 * static_cast<double>(part) / static_cast<double>(trace.references());
}

TEST(CacheSim, every_policy_survives_damaged_traces_at_every_capacity) {
  for (uint64_t seed = 0; seed < 4; ++seed) {
    const CacheTrace trace(damaged(seed), 512);
    for (const std::string& policy : sim_policies()) {
      for (const uint64_t capacity : {0u, 1u, 2u, 3u, 17u, 200u, 5000u}) {
        SCOPED_TRACE(policy + " with " + std::to_string(capacity));
        const CacheSimCounts counts = run_cache_sim(trace, {policy, capacity}, {});
        EXPECT_LE(counts.prefix_hits, counts.block_hits);
        EXPECT_LE(counts.block_hits, trace.references());
        EXPECT_LE(counts.recompute_hit_s, counts.recompute_s);
        EXPECT_TRUE(capacity > 0 || counts.block_hits + counts.writes == 0);
      }
    }
  }
}

TEST(CacheSim, threads_do_not_change_the_results) {
  const CacheTrace trace(conversations(1500, 5), 512);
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

TEST(CacheSim, a_cache_for_all_blocks_hits_whatever_was_there_before) {
  const CacheTrace trace(conversations(1000, 9), 512);
  for (const Baseline& baseline : baselines()) {
    // These two refuse blocks while there is room, or give each part of the cache a fixed share.
    if (std::string_view(baseline.name) == "w-tinylfu") continue;
    const CacheSimCounts counts =
        run_cache_sim(trace, {baseline.name, 2 * trace.unique_blocks()}, {});
    EXPECT_EQ(counts.block_hits, trace.references() - trace.unique_blocks()) << baseline.name;
  }
}

TEST(CacheSim, nothing_hits_more_than_belady) {
  const CacheTrace trace(conversations(3000, 2), 512);
  for (const uint64_t capacity : {200u, 2000u}) {
    const uint64_t best = run_cache_sim(trace, {"belady", capacity}, {}).prefix_hits;
    for (const std::string& policy : sim_policies()) {
      EXPECT_LE(run_cache_sim(trace, {policy, capacity}, {}).prefix_hits, best) << policy;
    }
  }
}

TEST(CacheSim, long_requests_take_no_longer_per_block_than_short_ones) {
  // Three prompts of 100,000 blocks take turns. A search through a whole prompt for each of its
  // blocks would take minutes.
  std::vector<TraceRequest> requests(9);
  for (size_t i = 0; i < requests.size(); ++i) {
    requests[i].time = seconds(static_cast<int64_t>(i));
    for (uint64_t block = 0; block < 100'000; ++block) {
      requests[i].block_ids.push_back(block < 20'000 ? block : block + 1'000'000 * (i % 3));
    }
  }
  const CacheTrace trace(requests, 512);
  for (const std::string& policy : sim_policies()) {
    const CacheSimCounts counts = run_cache_sim(trace, {policy, 150'000}, {});
    EXPECT_GE(counts.prefix_hits, 8 * 20'000u) << policy;
  }
}

TEST(CacheSim, learning_costs_no_hits_where_only_recency_matters) {
  const CacheTrace trace(conversations(5000, 1), 512);
  for (const uint64_t capacity : {600u, 3000u, 12'000u}) {
    const CacheSimCounts lru = run_cache_sim(trace, {"lru", capacity}, {});
    const CacheSimCounts learned = run_cache_sim(trace, {"learned", capacity}, {});
    EXPECT_GE(percent(learned.prefix_hits, trace), percent(lru.prefix_hits, trace) - 0.2);
    EXPECT_LE(learned.writes, lru.writes);
  }
}

TraceRequest prompt(double time_s, uint32_t category, uint64_t first_block, uint64_t blocks) {
  TraceRequest request;
  request.time = std::chrono::duration_cast<Nanos>(std::chrono::duration<double>(time_s));
  request.category = category;
  for (uint64_t i = 0; i < blocks; ++i) request.block_ids.push_back(first_block + i);
  return request;
}

TEST(CacheSim, learns_which_documents_are_popular) {
  Prng random(5);
  std::vector<TraceRequest> requests;
  for (uint32_t i = 0; i < 20'000; ++i) {
    const double share = std::pow(random.unit(), 4);
    requests.push_back(prompt(0.2 * i, 0, 20 * static_cast<uint64_t>(3000 * share), 20));
  }
  const CacheTrace trace(requests, 512);
  const double lru = percent(run_cache_sim(trace, {"lru", 2000}, {}).prefix_hits, trace);
  const double learned = percent(run_cache_sim(trace, {"learned", 2000}, {}).prefix_hits, trace);
  EXPECT_GT(learned, lru + 5);
}

TEST(CacheSim, learns_again_when_the_meaning_of_a_category_inverts) {
  std::vector<TraceRequest> requests;
  for (uint32_t i = 0; i < 16'000; ++i) {
    const uint32_t category = i % 2;
    const uint32_t returning = i < 8000 ? 0 : 1;  // its requests come back after 30 s
    requests.push_back(prompt(0.25 * i, category, 12 * uint64_t{i}, 12));
    if (i >= 120 && category == returning) {
      requests.push_back(prompt(0.25 * i, category, 12 * uint64_t{i - 120}, 12));
    }
  }
  const CacheTrace trace(requests, 512);
  const CacheSimCounts lru = run_cache_sim(trace, {"lru", 1000}, {});
  const CacheSimCounts learned = run_cache_sim(trace, {"learned", 1000}, {});
  EXPECT_LT(percent(lru.prefix_hits, trace), 1);
  EXPECT_GT(percent(learned.prefix_hits, trace), 25);  // of 33
}

TEST(CacheSim, a_node_evicts_as_the_learned_policy_does) {
  const CacheTrace trace(generate_trace({.requests = 6000}, 4), 512);
  for (const uint64_t capacity : {300u, 1500u, 6000u}) {
    const CacheSimCounts one = run_cache_sim(trace, {"learned", capacity}, {});
    const CacheSimCounts node = run_cache_sim(trace, {"learned-node", capacity}, {});
    EXPECT_NEAR(percent(node.prefix_hits, trace), percent(one.prefix_hits, trace), 0.5) << capacity;
  }
}

TEST(CacheSim, names_the_policies_that_exist) {
  const std::string all[] = {"lru", "all"};
  EXPECT_EQ(*chosen_policies(all), sim_policies());
  const std::string wrong[] = {"lruu"};
  const Status status = chosen_policies(wrong).status();
  EXPECT_EQ(status.code(), StatusCode::kInvalidArgument);
  EXPECT_NE(status.message().find("s3-fifo"), std::string::npos) << status.message();
}
/// Prefix hits in percent of the references, as an independent simulator counted them.
struct Published {
  double capacity;  // in percent of the unique blocks
  std::map<std::string, double> prefix_hits;
};

/// The learned policy may have more hits, all others as many.
void expect_published(const std::string& file, const std::vector<Published>& rows) {
  const char* const directory = std::getenv("TERRACE_TRACES");
  if (directory == nullptr || *directory == '\0') GTEST_SKIP() << "TERRACE_TRACES is not set";
  StatusOr<TraceReader> reader = TraceReader::open(std::string(directory) + "/" + file);
  ASSERT_TRUE(reader.ok()) << reader.status().to_string();
  std::vector<TraceRequest> requests;
  for (TraceRequest request; *reader->next(&request);) requests.push_back(request);
  const CacheTrace trace(requests, reader->block_tokens());
  std::vector<CacheSimJob> jobs;
  std::vector<double> expected;
  for (const Published& row : rows) {
    const auto capacity =
        static_cast<uint64_t>(static_cast<double>(trace.unique_blocks()) * row.capacity / 100);
    for (const auto& [policy, hits] : row.prefix_hits) {
      jobs.push_back({policy, capacity});
      expected.push_back(hits);
    }
  }
  const std::vector<CacheSimCounts> counts = run_cache_sims(trace, jobs, {}, 2);
  for (size_t i = 0; i < jobs.size(); ++i) {
    const double hits = percent(counts[i].prefix_hits, trace);
    const double most = jobs[i].policy == "learned" ? 100 : expected[i] + 0.02;
    const double slack = jobs[i].policy == "learned" ? 0.2 : 0.02;
    EXPECT_GT(hits, expected[i] - slack) << jobs[i].policy << " " << jobs[i].capacity;
    EXPECT_LT(hits, most) << jobs[i].policy << " " << jobs[i].capacity;
  }
}

TEST(CacheSim, baselines_hit_what_others_counted_on_the_conversation_trace) {
  expect_published("mooncake_conversation.kvt.zst", {{0.1,
                                                      {{"fifo", 4.19},
                                                       {"lru", 4.19},
                                                       {"sieve", 4.19},
                                                       {"s3-fifo", 4.21},
                                                       {"s3-fifo-1", 4.21},
                                                       {"arc", 4.26},
                                                       {"2q", 4.19},
                                                       {"lfu-ageing", 4.19},
                                                       {"gdsf", 4.19},
                                                       {"w-tinylfu", 4.58},
                                                       {"belady", 8.72},
                                                       {"learned", 4.86}}},
                                                     {1,
                                                      {{"fifo", 5.13},
                                                       {"lru", 5.25},
                                                       {"sieve", 5.82},
                                                       {"s3-fifo", 7.48},
                                                       {"s3-fifo-1", 7.56},
                                                       {"arc", 6.50},
                                                       {"2q", 6.81},
                                                       {"lfu-ageing", 5.55},
                                                       {"gdsf", 4.68},
                                                       {"w-tinylfu", 9.51},
                                                       {"belady", 24.64},
                                                       {"learned", 10.80}}},
                                                     {5,
                                                      {{"fifo", 17.53},
                                                       {"lru", 19.58},
                                                       {"sieve", 12.67},
                                                       {"s3-fifo", 18.74},
                                                       {"s3-fifo-1", 19.10},
                                                       {"arc", 21.01},
                                                       {"2q", 17.51},
                                                       {"lfu-ageing", 20.65},
                                                       {"gdsf", 15.52},
                                                       {"w-tinylfu", 16.01},
                                                       {"belady", 36.64},
                                                       {"learned", 23.49}}},
                                                     {20,
                                                      {{"fifo", 31.33},
                                                       {"lru", 34.53},
                                                       {"sieve", 30.69},
                                                       {"s3-fifo", 32.76},
                                                       {"s3-fifo-1", 30.67},
                                                       {"arc", 32.01},
                                                       {"2q", 31.92},
                                                       {"lfu-ageing", 33.97},
                                                       {"gdsf", 31.61},
                                                       {"w-tinylfu", 24.32},
                                                       {"belady", 36.64},
                                                       {"learned", 34.77}}}});
}

TEST(CacheSim, baselines_hit_what_others_counted_on_the_agents_trace) {
  expect_published("agentic_v6_512_dense.kvt.zst",
                   {{1, {{"lru", 20.34}, {"arc", 31.52}, {"belady", 50.07}, {"learned", 36.80}}},
                    {5, {{"lru", 77.01}, {"arc", 76.00}, {"belady", 88.29}, {"learned", 79.23}}}});
}
}  // namespace
}  // namespace terrace
