// Goal: planning for the keys of one request takes at most 50 us. Method: CPU time beside that of a
// known loop, so that neither a busy nor a slow machine fails the test. The shortest of many runs
// counts.
#include <gtest/gtest.h>

#include <cstdio>
#include <ctime>

#include "base/limits.h"
#include "client/plan/planner.h"

namespace terrace {
namespace {

double cpu_seconds() {
  timespec time{};
  ::clock_gettime(CLOCK_THREAD_CPUTIME_ID, &time);
  return static_cast<double>(time.tv_sec) + static_cast<double>(time.tv_nsec) * 1e-9;
}

template <class Work>
void time(const Work& work, double* shortest) {
  const double begin = cpu_seconds();
  work();
  *shortest = std::min(*shortest, cpu_seconds() - begin);
}

/// 50 us on the machine for which the limit was set, an AMD EPYC. Each step needs the result of the
/// one before, so every compiler makes the same chain of it.
uint64_t known_work(uint64_t value) {
  for (int step = 0; step < 40'000; ++step) value = value * 6364136223846793005u + 1442695041u;
  return value;
}

TEST(PlanningTimeTest, planning_512_keys_takes_at_most_50_us) {
  Geometry geometry;
  geometry.tokens_per_chunk = 64;
  LayerGeometry layer;
  layer.kv_heads = 32;
  layer.head_dim = 128;
  geometry.layers.assign(32, layer);
  PlanRequest request;
  request.shape = chunk_shape_of(geometry);
  // As many nodes as a client can have, each with some of the chunks.
  NodeLoadRates node;
  node.fill({1e9, 1e-3});
  const std::vector<NodeLoadRates> rates(kNodesMax, node);
  std::vector<ChunkPlace> chunks;
  for (uint32_t i = 0; i < kKeysPerRequestMax; ++i) {
    chunks.push_back({true, Tier::nvme, i * 7 % kNodesMax, request.shape.bytes});
  }
  std::vector<PrefillTime::Point> points;
  for (int n = 16; n < 1'000'000; n *= 2) points.push_back({1.0 * n, 1e-4 * n + 1e-9 * n * n});
  const PrefillTime prefill(points);
  request.rates = rates;
  request.chunks = chunks;
  request.prefill = &prefill;
  request.prompt_tokens = uint64_t{kKeysPerRequestMax} * 64 + 1000;
  request.by_layer = true;
  request.step_chunks = 32;
  uint64_t value = 1;
  for (const bool inputs : {false, true}) {
    request.token_split = !inputs;
    if (inputs) request.inputs = layer_inputs_of(geometry, 4096, 1e14);
    double known = 1, planning = 1;
    // Another program on the same core can disturb hundreds of runs.
    for (int run = 0; run < 300 || (run < 20'000 && planning > known); ++run) {
      time([&] { value = known_work(value); }, &known);
      time(
          [&] {
            const PlanOptions options = plan(request);
            ASSERT_GT(explain(request, options, options.best).size(), 10u);
          },
          &planning);
    }
    const std::string figures = std::to_string(planning * 1e6) + " us; the loop of 50 us took " +
                                std::to_string(known * 1e6) + " us";
    EXPECT_NE(value, 0u);
    std::printf("%s: %s\n", inputs ? "with inputs" : "token split", figures.c_str());
    EXPECT_LE(planning, known) << figures;
  }
}
}  // namespace
}  // namespace terrace
