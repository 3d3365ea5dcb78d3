// Goal: the policies hit what others computed, the learning ones hit more than LRU, and none hits
// more than Belady's. Method: long generated traces, and two real ones with published hit rates.
// TERRACE_TRACES names their directory; without it the tests of these two are skipped.
#include <gtest/gtest.h>

#include <cmath>
#include <cstdlib>
#include <map>

#include "base/system/prng.h"
#include "tools/evaluation/sim/cache_sim.h"
#include "tools/evaluation/sim/tier_sim.h"
#include "tools/trace/trace_generator.h"
#include "tools/trace/trace_reader.h"

namespace terrace {
namespace {

double percent(uint64_t part, const CacheTrace& trace) {
  return 100 * static_cast<double>(part) / static_cast<double>(trace.references());
}

TEST(HitRates, nothing_hits_more_than_belady) {
  const CacheTrace trace(generate_trace({.requests = 3000}, 2), 512);
  for (const uint64_t capacity : {200u, 2000u}) {
    const uint64_t best = run_cache_sim(trace, {"belady", capacity}, {}).prefix_hits;
    for (const std::string& policy : sim_policies()) {
      const uint64_t hits = run_cache_sim(trace, {policy, capacity}, {}).prefix_hits;
      EXPECT_LE(hits, best) << policy;
      EXPECT_GT(hits, best / 4) << policy;
    }
  }
}

TEST(HitRates, timed_long_requests_take_no_longer_per_block_than_short_ones) {
  // Three prompts take turns. A search through the whole prompt for each of its blocks would make
  // the long ones 100 times as slow.
  const auto trace_of = [](size_t count, uint64_t blocks) {
    std::vector<TraceRequest> requests(count);
    for (size_t i = 0; i < count; ++i) {
      requests[i].time = seconds(static_cast<int64_t>(i));
      for (uint64_t block = 0; block < blocks; ++block) {
        requests[i].block_ids.push_back(block < blocks / 5 ? block : block + 1'000'000 * (i % 3));
      }
    }
    return CacheTrace(requests, 512);
  };
  const CacheTrace short_ones = trace_of(900, 1'000), long_ones = trace_of(9, 100'000);
  for (const std::string& policy : sim_policies()) {
    const Nanos begin = thread_cpu_time();
    run_cache_sim(short_ones, {policy, 1'500}, {});
    const Nanos middle = thread_cpu_time();
    EXPECT_GE(run_cache_sim(long_ones, {policy, 150'000}, {}).prefix_hits, 8 * 20'000u) << policy;
    EXPECT_LT(thread_cpu_time() - middle, 20 * (middle - begin) + milliseconds(200)) << policy;
  }
}

TEST(HitRates, learning_costs_no_hits_where_only_recency_matters) {
  const CacheTrace trace(generate_trace({.requests = 5000}, 1), 512);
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

TEST(HitRates, learns_which_documents_are_popular) {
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

TEST(HitRates, learns_again_when_the_meaning_of_a_category_inverts) {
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

TEST(HitRates, baselines_hit_what_others_counted_on_the_conversation_trace) {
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

TEST(HitRates, baselines_hit_what_others_counted_on_the_agents_trace) {
  expect_published("agentic_v6_512_dense.kvt.zst",
                   {{1, {{"lru", 20.34}, {"arc", 31.52}, {"belady", 50.07}, {"learned", 36.80}}},
                    {5, {{"lru", 77.01}, {"arc", 76.00}, {"belady", 88.29}, {"learned", 79.23}}}});
}

TierSimCounts simulate(const std::string& policy, std::span<const TraceRequest> requests,
                       const TierSimOptions& options) {
  TierSim sim(*policy_kind_of(policy), options);
  sim.run(requests);
  return sim.counts();
}

class RealTraceTest : public ::testing::Test {
 protected:
  void SetUp() override {
    const char* directory = std::getenv("TERRACE_TRACES");
    if (directory == nullptr || *directory == '\0') GTEST_SKIP() << "TERRACE_TRACES is not set";
    directory_ = directory;
    load("mooncake_conversation.kvt.zst");
  }
  void load(const std::string& name) {
    requests_.clear();
    StatusOr<TraceReader> reader = TraceReader::open(directory_ + "/" + name);
    ASSERT_TRUE(reader.ok()) << reader.status().to_string();
    TraceRequest request;
    while (true) {
      const StatusOr<bool> more = reader->next(&request);
      ASSERT_TRUE(more.ok()) << more.status().to_string();
      if (!*more) break;
      requests_.push_back(request);
    }
    blocks_ = static_cast<double>(unique_blocks(requests_));
  }
  TierSimOptions sized(double dram_percent, double nvme_percent) const {
    TierSimOptions options;
    options.dram_blocks = static_cast<uint64_t>(blocks_ * dram_percent / 100);
    options.nvme_blocks = static_cast<uint64_t>(blocks_ * nvme_percent / 100);
    return options;
  }
  std::vector<TraceRequest> requests_;
  double blocks_ = 0;
  std::string directory_;
};

TEST_F(RealTraceTest, lru_hits_what_others_counted) {
  // The size of the cache in percent of all blocks, and its prefix hits in percent of the
  // references.
  for (const auto& [size, hits] : {std::pair{1.0, 5.25}, {5.0, 19.58}, {20.0, 34.53}}) {
    const TierSimCounts counts = simulate("lru", requests_, sized(size, 0));
    EXPECT_NEAR(counts.prefix_percent(Tier::dram), hits, 0.01) << size << " percent";
  }
}

TEST_F(RealTraceTest, value_saves_more_than_lru_in_each_tier_and_in_both) {
  for (const double size : {1.0, 5.0, 20.0}) {
    const double lru = simulate("lru", requests_, sized(size, 0)).saved_s;
    const double value = simulate("value", requests_, sized(size, 0)).saved_s;
    EXPECT_GT(value, lru) << size << " percent";
  }
  const TierSimCounts lru = simulate("lru", requests_, sized(5, 20));
  const TierSimCounts value = simulate("value", requests_, sized(5, 20));
  EXPECT_GT(value.saved_s, 1.02 * lru.saved_s);
  EXPECT_GT(value.prefix_percent(Tier::dram), lru.prefix_percent(Tier::dram));
  EXPECT_GE(value.hits(), lru.hits());
}

/// The learned policy with a small DRAM and a larger NVMe tier, compared with LRU.
void expect_gain(const std::vector<TraceRequest>& requests, const TierSimOptions& options,
                 double saved) {
  const TierSimCounts lru = simulate("lru", requests, options);
  const TierSimCounts learned = simulate("learned", requests, options);
  EXPECT_GT(learned.saved_s, saved * lru.saved_s);
  const auto nvme = static_cast<size_t>(Tier::nvme);
  EXPECT_LT(static_cast<double>(learned.writes[nvme]),
            0.85 * static_cast<double>(lru.writes[nvme]));
}

TEST_F(RealTraceTest, learned_saves_more_and_writes_less) {
  expect_gain(requests_, sized(1, 5), 1.3);
  load("agentic_v6_512_dense.kvt.zst");
  expect_gain(requests_, sized(1, 5), 1.02);
}
}  // namespace
}  // namespace terrace
