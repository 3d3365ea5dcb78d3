// Goal: the rate at which the queue of an engine begins to grow is the computed one. Method: a
// simulated engine that batches requests as long as their KV fits, beside the formula.
#include "tools/evaluation/sim/engine_memory.h"

#include <gtest/gtest.h>

#include <deque>
#include <vector>

#include "base/system/prng.h"

namespace terrace {
namespace {

TEST(EngineMemory, counts_what_each_iteration_holds) {
  // 100, 200, 250 tokens of the prompt, then 251 and 252.
  EXPECT_DOUBLE_EQ(token_iterations({250, 2, 0}, 100), 100 + 200 + 250 + 251 + 252);
  EXPECT_DOUBLE_EQ(token_iterations({250, 2, 180}, 100), 250 + 251 + 252);
  EXPECT_DOUBLE_EQ(token_iterations({250, 0, 50}, 100), 150 + 250);
  EXPECT_DOUBLE_EQ(token_iterations({0, 0, 0}, 0), 0);
  EXPECT_DOUBLE_EQ(token_iterations({250, 0, 999}, 100), 250);
}

/// The requests that wait after so many iterations. Requests arrive at `load` times the stable
/// rate.
size_t waiting(double load) {
  constexpr uint64_t kStep = 256;
  constexpr int kIterations = 60'000;
  const EngineMemory engine{20'000, 1, kStep};
  struct Running {
    EngineRequest request;
    uint64_t prefilled = 0;
    uint64_t generated = 0;
    uint64_t held() const { return prefilled + generated; }
  };
  Prng prng(7);
  const auto next_request = [&prng] {
    return EngineRequest{200 + prng.below(1000), 20 + prng.below(100), 0};
  };
  double mean = 0;
  for (int i = 0; i < 10'000; ++i) mean += token_iterations(next_request(), kStep) / 10'000;
  const double rate = load * stable_requests_per_s(engine, mean);
  std::deque<EngineRequest> queue;
  std::vector<Running> batch;
  int arrived = 0;
  for (int i = 0; i < kIterations; ++i) {
    for (; arrived + 1 <= rate * (i + 1); ++arrived) queue.push_back(next_request());
    uint64_t held = 0;
    for (Running& one : batch) {  // what the next iteration holds
      const bool prefills = one.prefilled < one.request.input_tokens;
      if (prefills) one.prefilled = std::min(one.prefilled + kStep, one.request.input_tokens);
      if (!prefills) ++one.generated;
      held += one.held();
    }
    while (!queue.empty() && held + kStep <= static_cast<uint64_t>(engine.tokens)) {
      batch.push_back({queue.front(), std::min(kStep, queue.front().input_tokens)});
      held += batch.back().held();
      queue.pop_front();
    }
    // An engine that has run out of memory takes the last request back.
    while (held > static_cast<uint64_t>(engine.tokens) && !batch.empty()) {
      held -= batch.back().held();
      queue.push_front(batch.back().request);
      batch.pop_back();
    }
    std::erase_if(batch, [](const Running& one) {
      return one.prefilled == one.request.input_tokens &&
             one.generated >= one.request.output_tokens;
    });
  }
  return queue.size();
}

TEST(EngineMemory, the_queue_grows_above_the_computed_rate_only) {
  EXPECT_LT(waiting(0.85), 100U);
  EXPECT_GT(waiting(1.15), 500U);
}

TEST(EngineMemory, says_how_many_engines_are_needed) {
  const EngineMemory engine{10'000, 0.1, 1000};
  const double mean = 50'000;  // 2 requests per second
  EXPECT_DOUBLE_EQ(stable_requests_per_s(engine, mean), 2);
  EXPECT_EQ(engines_needed(engine, mean, 3, 1000), 2U);
  EXPECT_EQ(engines_needed(engine, mean, 4, 1000), 3U);  // a tenth is kept for the largest request
  EXPECT_EQ(engines_needed(engine, mean, 3, 10'000), 0U);
  EXPECT_EQ(engines_needed(engine, 0, 3, 0), 1U);
}
}  // namespace
}  // namespace terrace
