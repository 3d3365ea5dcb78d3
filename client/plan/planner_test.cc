// Goal: the planner chooses the fastest way to get a prompt's KV, for every attention, with any
// rates. Method: a slow simulation computes each layer of each split at every token; the plan of
// 10,000 random cases may be 1 % slower than the best of them. KVPR's own formulas give the split
// by layer inputs. The time for planning is compared with a loop of known length.
#include "client/plan/planner.h"

#include <gtest/gtest.h>

#include <cmath>

#include "base/system/prng.h"

namespace terrace {
namespace {

constexpr double kInfinite = std::numeric_limits<double>::infinity();

double random_between(Prng* prng, double low, double high) {  // on a logarithmic scale
  return low * std::pow(high / low, static_cast<double>(prng->below(1'000'001)) / 1e6);
}

Geometry model_geometry(Attention attention, uint16_t kv_heads, uint16_t layers) {
  Geometry geometry;
  geometry.tokens_per_chunk = 64;
  LayerGeometry layer;
  layer.attention = attention;
  layer.kv_heads = attention == Attention::mla ? 1 : kv_heads;
  layer.head_dim = attention == Attention::mla ? 576 : 128;
  geometry.layers.assign(layers, layer);
  return geometry;
}

/// All that a request refers to.
struct PlanCase {
  Geometry geometry;
  std::vector<ChunkPlace> chunks;
  std::vector<NodeLoadRates> rates;
  PrefillTime prefill;
  PlanRequest request;

  void refer() {
    request.shape = chunk_shape_of(geometry);
    request.chunks = chunks;
    request.rates = rates;
    request.prefill = &prefill;
  }
};

/// Prefill of a model with `token` seconds for each token and `pair` for each two that attend.
PrefillTime quadratic(double token, double pair) {
  std::vector<PrefillTime::Point> points;
  for (int n = 16; n < 3'000'000; n *= 2) points.push_back({1.0 * n, token * n + pair * n * n});
  return PrefillTime(points);
}

PlanCase random_plan_case(Prng* prng) {
  PlanCase c;
  const uint16_t heads = 32;
  const Attention attention =
      std::array{Attention::mha, Attention::gqa, Attention::mla}[prng->below(3)];
  const uint16_t layers = static_cast<uint16_t>(1 + prng->below(6));
  c.geometry = model_geometry(attention, attention == Attention::mha ? heads : 8, layers);
  const ChunkShape shape = chunk_shape_of(c.geometry);
  c.chunks.resize(prng->below(20));
  c.rates.resize(1 + prng->below(3));
  for (NodeLoadRates& node : c.rates) {
    for (LoadRate& rate : node) {
      rate = {random_between(prng, 1e7, 1e11), random_between(prng, 1e-5, 1e-1)};
    }
  }
  const uint64_t missing = prng->below(4) == 0 ? 10 : 0;  // percent
  for (ChunkPlace& chunk : c.chunks) {
    chunk = {prng->below(100) >= missing, static_cast<Tier>(prng->below(kTierCount)),
             static_cast<uint32_t>(prng->below(c.rates.size())), shape.bytes};
  }
  c.prefill = quadratic(random_between(prng, 1e-6, 1e-2), random_between(prng, 1e-10, 1e-6));
  c.request.prompt_tokens = c.chunks.size() * shape.tokens + prng->below(500);
  c.request.by_layer = prng->chance(50);
  c.request.token_split = prng->chance(70);
  if (prng->chance(20)) c.request.load_deadline_s = random_between(prng, 1e-3, 10);
  if (prng->chance(50)) {
    c.request.inputs = layer_inputs_of(c.geometry, heads * 128, random_between(prng, 1e10, 1e15));
  }
  c.request.step_chunks = static_cast<uint32_t>(prng->below(4));
  return c;
}

/// The time to the first token if the engine computes the tokens before `first` meanwhile, loads
/// those before `end`, of these the first `inputs` tokens as layer inputs, and computes the others.
double simulate(const PlanCase& c, uint64_t first, uint64_t end, uint64_t inputs) {
  const ChunkShape& shape = c.request.shape;
  const uint32_t layers = c.request.by_layer ? shape.layers : 1;
  std::vector<double> kv(c.rates.size()), input(c.rates.size()), delay(c.rates.size());
  for (uint64_t i = first / shape.tokens; i * shape.tokens < end; ++i) {
    const ChunkPlace& chunk = c.chunks[i];
    if (!chunk.stored) return kInfinite;
    const LoadRate& rate = c.rates[chunk.node][static_cast<size_t>(chunk.tier)];
    const double bytes = static_cast<double>(shape.bytes);
    const bool from_inputs = i * shape.tokens < inputs;
    delay[chunk.node] = std::max(delay[chunk.node], rate.delay_s);
    if (from_inputs) {
      input[chunk.node] += c.request.inputs->bytes_per_token * shape.tokens / rate.bytes_per_s;
    } else {
      kv[chunk.node] += bytes / rate.bytes_per_s;
    }
  }
  const double prompt = static_cast<double>(c.request.prompt_tokens);
  const uint64_t step = uint64_t{c.request.step_chunks} * shape.tokens;
  const double step_end = step == 0 ? prompt : std::min(static_cast<double>(end + step), prompt);
  const double rest = c.prefill.of_range(std::min(static_cast<double>(end), prompt - 1), step_end);
  const double gemm = inputs == 0 ? 0 : c.request.inputs->seconds_per_token * double(inputs);
  double computed = c.prefill.of_first(static_cast<double>(first));
  for (uint32_t layer = 0; layer < layers; ++layer) {
    double inputs_there = 0, kv_there = 0;
    for (size_t n = 0; n < c.rates.size(); ++n) {
      const double one = (input[n] + kv[n]) / layers;
      inputs_there = std::max(inputs_there, delay[n] + layer * one + input[n] / layers);
      kv_there = std::max(kv_there, delay[n] + (layer + 1) * one);
    }
    if (inputs > 0) computed = std::max(computed, inputs_there) + gemm / layers;
    computed = std::max(computed, kv_there) + rest / layers;
    if (layer + 1 == layers && kv_there > c.request.load_deadline_s) return kInfinite;
  }
  return computed + c.prefill.of_first(prompt) - c.prefill.of_first(step_end);
}

double brute_force(const PlanCase& c) {
  const uint64_t tokens = c.request.shape.tokens;
  const uint64_t all = c.chunks.size() * tokens;
  double best = c.prefill.of_first(static_cast<double>(c.request.prompt_tokens));
  for (uint64_t end = tokens; end <= all; end += tokens) {
    best = std::min(best, simulate(c, 0, end, 0));
    for (uint64_t first = 1; c.request.token_split && first < end; first += 21) {
      best = std::min(best, simulate(c, first, end, 0));
    }
    for (uint64_t first = tokens; c.request.token_split && first < end; first += tokens) {
      best = std::min(best, simulate(c, first, end, 0));
    }
    const bool whole = end == all || !c.chunks[end / tokens].stored;
    for (uint64_t l = tokens; c.request.inputs && whole && l <= end; l += tokens) {
      best = std::min(best, simulate(c, 0, end, l));
    }
  }
  return best;
}

TEST(PlannerTest, is_as_fast_as_brute_force) {
  std::array<uint32_t, kPlanKinds> chosen{};
  for (uint64_t seed = 0; seed < 10'000; ++seed) {
    Prng prng(seed);
    PlanCase c = random_plan_case(&prng);
    c.refer();
    const PlanOptions options = plan(c.request);
    const double best = brute_force(c);
    const PlanOption& option = options[options.best];
    ASSERT_LE(option.seconds, best * 1.01) << "seed=" << seed;
    ASSERT_GE(option.seconds, best * (1 - 1e-9)) << "seed=" << seed;  // no promise it cannot keep
    ++chosen[static_cast<size_t>(options.best)];
  }
  for (size_t kind = 0; kind < kPlanKinds; ++kind) EXPECT_GT(chosen[kind], 100u) << kind;
}

/// One node with one rate, and a prompt of whole chunks.
PlanCase plain_case(const Geometry& geometry, uint32_t chunks, double bytes_per_s) {
  PlanCase c;
  c.geometry = geometry;
  c.chunks.assign(chunks, {true, Tier::nvme, 0, chunk_shape_of(geometry).bytes});
  c.rates.resize(1);
  c.rates[0].fill({bytes_per_s, 0});
  c.prefill = quadratic(1e-4, 0);
  c.request.prompt_tokens = uint64_t{chunks} * geometry.tokens_per_chunk;
  return c;
}

TEST(PlannerTest, only_the_first_step_of_the_engine_hides_a_load) {
  // A chunk takes three times as long to load as to compute.
  const Geometry geometry = model_geometry(Attention::gqa, 8, 32);
  PlanCase c = plain_case(geometry, 100, double(chunk_shape_of(geometry).bytes) / (3 * 64e-4));
  c.request.by_layer = true;
  c.refer();
  EXPECT_NEAR(plan(c.request)[PlanKind::cut_short].end, 24, 1);
  c.request.step_chunks = 1;
  EXPECT_EQ(plan(c.request).best, PlanKind::compute_all);
}

TEST(PlannerTest, token_split_ends_when_both_are_done) {
  // 100 chunks take 0.64 s to compute and as long to load, so each does half.
  const Geometry geometry = model_geometry(Attention::gqa, 8, 32);
  PlanCase c = plain_case(geometry, 100, 100 * double(chunk_shape_of(geometry).bytes) / 0.64);
  c.request.token_split = c.request.by_layer = true;
  c.refer();
  const PlanOptions options = plan(c.request);
  ASSERT_EQ(options.best, PlanKind::token_split);
  EXPECT_NEAR(options[PlanKind::token_split].first, 50, 1);
  EXPECT_EQ(options[PlanKind::token_split].end, 100u);
  EXPECT_NEAR(options[PlanKind::token_split].seconds, 0.32, 0.01);
  const std::string text = explain(c.request, options, options.best);
  EXPECT_NE(text.find("while the next"), std::string::npos) << text;
}

TEST(PlannerTest, input_split_is_that_of_kvpr) {
  constexpr uint32_t kHidden = 4096;
  constexpr double kFlops = 1e14;
  constexpr double kLink = 2e10;
  for (const bool by_layer : {false, true}) {
    PlanCase c = plain_case(model_geometry(Attention::mha, 32, 400), 1000, kLink);
    // Computing from token ids is out of the question, and the last token takes no time.
    const PrefillTime::Point points[] = {{16, 1e-6}, {64, 1e6}, {1e6, 1e6}};
    c.prefill = PrefillTime(points);
    c.request.by_layer = by_layer;
    c.request.inputs = layer_inputs_of(c.geometry, kHidden, kFlops);
    c.refer();
    const PlanOptions options = plan(c.request);
    // s * p * v / (2 * h * b + p * v) by rows, 2 * s * p * v / (4 * h * b + p * v) by columns, with
    // p = 2 bytes for an element
    const double pv = 2 * kFlops, hb = double{kHidden} * kLink;
    const double expected = by_layer ? 2 * pv / (4 * hb + pv) : pv / (2 * hb + pv);
    EXPECT_NEAR(options[PlanKind::input_split].from_inputs, 1000 * expected, 4) << by_layer;
  }
}

TEST(PlannerTest, a_decode_step_over_offloaded_kv_is_a_prompt_with_one_new_token) {
  PlanCase c = plain_case(model_geometry(Attention::mha, 32, 32), 100, 2e10);  // loads in 168 ms
  ++c.request.prompt_tokens;
  c.request.by_layer = true;
  c.request.inputs = layer_inputs_of(c.geometry, 4096, 1e14);
  // The longer the step itself takes, the less time the engine has to compute K and V.
  for (const auto& [step, from_inputs] : {std::pair{0.01, 71}, {0.1, 31}}) {
    const PrefillTime::Point points[] = {{1, step}, {6401, 2}};
    c.prefill = PrefillTime(points);
    c.refer();
    const PlanOptions options = plan(c.request);
    EXPECT_EQ(options.best, PlanKind::input_split);
    // All inputs load in 84 ms and are multiplied in 137 ms: 168 - 84 x = step + 137 x.
    EXPECT_NEAR(options[options.best].from_inputs, from_inputs, 2) << step;
  }
}

TEST(PlannerTest, input_split_never_pays_with_grouped_queries) {
  for (const uint16_t kv_heads :
       std::initializer_list<uint16_t>{16, 8, 4, 1}) {  // of 32 query heads
    PlanCase c = plain_case(model_geometry(Attention::gqa, kv_heads, 32), 10, 1e9);
    c.request.inputs = layer_inputs_of(c.geometry, 32 * 128, 1e15);
    c.refer();
    const PlanOptions options = plan(c.request);
    EXPECT_EQ(options[PlanKind::input_split].seconds, kInfinite);
    const std::string why = explain(c.request, options, PlanKind::input_split);
    EXPECT_NE(why.find("bytes per token"), std::string::npos) << why;
  }
}

TEST(PlannerTest, survives_any_input) {
  const double numbers[] = {0, -1, 1e-300, 1, 1e300, kInfinite, std::nan("")};
  for (uint64_t seed = 0; seed < 5'000; ++seed) {
    Prng prng(seed);
    const auto any = [&] { return numbers[prng.below(std::size(numbers))]; };
    PlanCase c = random_plan_case(&prng);
    for (NodeLoadRates& node : c.rates) node[prng.below(kTierCount)] = {any(), any()};
    for (ChunkPlace& chunk : c.chunks) {
      if (prng.chance(5)) chunk.bytes = prng.below(3) * 1000;
      if (prng.chance(5)) chunk.node = static_cast<uint32_t>(prng.below(100));
      if (prng.chance(2)) chunk.tier = static_cast<Tier>(prng.below(256));
    }
    const PrefillTime::Point points[] = {{any(), any()}, {any() * 100, any()}};
    if (prng.chance(50)) c.prefill = PrefillTime(points);
    c.refer();
    if (prng.chance(20)) c.request.shape.tokens = static_cast<uint32_t>(prng.below(2));
    if (prng.chance(20)) c.request.shape.bytes = 0;
    if (prng.chance(20))
      c.request.prompt_tokens = std::array<uint64_t, 3>{0, 1, 1'000'000}[prng.below(3)];
    if (prng.chance(20)) c.request.inputs = LayerInputs{any(), any()};
    const PlanOptions options = plan(c.request);
    const PlanOption& best = options[options.best];
    ASSERT_TRUE(std::isfinite(best.seconds) && best.seconds >= 0) << "seed=" << seed;
    ASSERT_LE(best.first, best.end);
    ASSERT_LE(best.end, c.chunks.size());
    ASSERT_LE(uint64_t{best.end} * c.request.shape.tokens, c.request.prompt_tokens);
    for (size_t kind = 0; kind < kPlanKinds; ++kind) {
      const std::string text = explain(c.request, options, static_cast<PlanKind>(kind));
      ASSERT_GT(text.size(), 10u);
      ASSERT_EQ(text.find("nan"), std::string::npos) << text;
    }
  }
}

TEST(PlannerTest, a_million_tokens) {
  PlanCase c = plain_case(model_geometry(Attention::gqa, 8, 32), 15'625, 1e9);
  c.request.token_split = true;
  c.refer();
  const PlanOptions options = plan(c.request);
  EXPECT_EQ(options.best, PlanKind::token_split);
  EXPECT_EQ(options.stored, 15'625u);
}
}  // namespace
}  // namespace terrace
