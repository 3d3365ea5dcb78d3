#include "client/plan/planner.h"

#include <algorithm>
#include <cmath>
#include <vector>

#include "client/plan/load_time.h"

namespace terrace {
namespace {

constexpr double kNever = std::numeric_limits<double>::infinity();
// A chunk that takes longer counts as not stored. So all sums stay finite.
constexpr double kChunkSecondsMax = 1e6;
// A plan must be faster than a simpler one by this factor.
constexpr double kWorthwhile = 1.005;

ChunkLoad load_of(const ChunkShape& shape, const ChunkPlace& chunk,
                  std::span<const NodeLoadRates> rates) {
  if (!chunk.stored || chunk.bytes != shape.bytes || chunk.node >= rates.size()) return {};
  if (static_cast<size_t>(chunk.tier) >= kTierCount) return {};
  const LoadRate& rate = rates[chunk.node][static_cast<size_t>(chunk.tier)];
  const double delay = std::max(rate.delay_s, 0.0);
  const double seconds = static_cast<double>(chunk.bytes) / rate.bytes_per_s;
  // Written so that it is false for a rate or a delay that is no number.
  const bool usable = rate.bytes_per_s > 0 && delay + seconds <= kChunkSecondsMax;
  return usable ? ChunkLoad{true, chunk.node, chunk.tier, delay, seconds} : ChunkLoad{};
}

class Planner {
 public:
  explicit Planner(const PlanRequest& request)
      : request_(request),
        prefill_(*request.prefill),
        layers_(request.by_layer ? std::max(request.shape.layers, 1u) : 1) {
    const uint64_t whole =
        request.shape.tokens == 0 ? 0 : request.prompt_tokens / request.shape.tokens;
    const size_t count = std::min<uint64_t>(request.chunks.size(), whole);
    loads_.reserve(count);
    for (size_t i = 0; i < count; ++i) {
      loads_.push_back(load_of(request.shape, request.chunks[i], request.rates));
    }
    while (out_.stored < count && loads_[out_.stored].usable) ++out_.stored;
  }

  PlanOptions run() {
    offer(PlanKind::compute_all, {prefill_.of_first(tokens(request_.prompt_tokens))});
    if (prefill_.known()) {
      compute_times();
      load_prefix();
      if (request_.token_split) split_by_tokens();
      if (request_.inputs) split_by_inputs();
    } else if (out_.stored > 0) {
      load_unmeasured();
    }
    choose();
    return out_;
  }

 private:
  /// Times to compute the tokens after the loaded ones.
  struct Rest {
    double first_step = 0;   // runs layer by layer while KV arrives
    double later_steps = 0;  // need all layers of the first step
  };

  static double tokens(uint64_t count) { return static_cast<double>(count); }

  void offer(PlanKind kind, const PlanOption& option) {
    PlanOption& best = out_.by_kind[static_cast<size_t>(kind)];
    if (option.seconds < best.seconds) best = option;
  }

  /// front_[i]: the time to compute the chunks before i; rest_[i]: all tokens from chunk i on. At
  /// least the last token is always computed, because it gives the logits.
  void compute_times() {
    const double prompt = tokens(request_.prompt_tokens);
    const double whole = prefill_.of_first(prompt);
    front_.reserve(loads_.size() + 1);
    rest_.reserve(loads_.size() + 1);
    for (size_t i = 0; i <= loads_.size(); ++i) {
      const double begin = tokens(i * request_.shape.tokens);
      front_.push_back(prefill_.of_first(begin));
      const double rest = begin < prompt ? prefill_.of_first(prompt - begin) : 0;
      rest_.push_back({std::max(whole - front_[i], rest), 0});
    }
    if (!loads_.empty() && tokens(loads_.size() * request_.shape.tokens) == prompt) {
      rest_.back() = {prefill_.of_range(prompt - 1, prompt), 0};
    }
    for (size_t i = 0; request_.step_chunks > 0 && i < rest_.size(); ++i) {
      const size_t second = i + request_.step_chunks;
      const double begin = tokens(second) * request_.shape.tokens;
      if (begin >= prompt) break;
      const double later =
          whole - (second < front_.size() ? front_[second] : prefill_.of_first(begin));
      rest_[i] = {rest_[i].first_step - later, later};
    }
  }

  /// The engine computes `front`, then a step layer by layer, each when its KV is there.
  double finish(const LoadTime& kv, double front, const Rest& rest) const {
    if (kv.last_layer() > request_.load_deadline_s) return kNever;
    return std::max(front, start_behind(kv, rest)) + rest.first_step + rest.later_steps;
  }

  /// From when on the first step can run without waiting for a layer. Arrival and computing are
  /// both linear in the layers, so the first or the last layer decides.
  double start_behind(const LoadTime& kv, const Rest& rest) const {
    return std::max(kv.first_layer(), kv.last_layer() - rest.first_step * (1 - 1 / layers_));
  }

  void load_prefix() {
    LoadTime kv(request_.rates.size(), layers_);
    for (uint32_t end = 1; end <= out_.stored; ++end) {
      kv.add(loads_[end - 1]);
      offer(end == out_.stored ? PlanKind::load_all : PlanKind::cut_short,
            {finish(kv, 0, rest_[end]), 0, end});
    }
  }

  /// Loads a part of any run of stored chunks, because what is missing before it is computed
  /// anyway. For each end of the part, its best beginning is where computing the front and loading
  /// take equally long. A later end has an earlier one only if the step after it takes longer, so
  /// both move through the prompt about once.
  void split_by_tokens() {
    LoadTime kv(request_.rates.size(), layers_);
    uint32_t first = 0;
    for (uint32_t end = 1; end <= loads_.size(); ++end) {
      if (!loads_[end - 1].usable) {
        if (first < end - 1) kv.clear();
        first = end;
        continue;
      }
      kv.add(loads_[end - 1]);
      while (offer_split(kv, first, end) && first > 0 && loads_[first - 1].usable) {
        kv.add(loads_[--first]);
      }
      while (first + 1 < end) {
        kv.remove(loads_[first]);
        if (offer_split(kv, first + 1, end)) {
          kv.add(loads_[first]);
          break;
        }
        ++first;
      }
    }
  }

  /// True if the engine is not ready with the front before the KV has arrived.
  bool offer_split(const LoadTime& kv, uint32_t first, uint32_t end) {
    const double seconds = finish(kv, front_[first], rest_[end]);
    if (first > 0) offer(PlanKind::token_split, {seconds, first, end});
    return seconds < kNever && start_behind(kv, rest_[end]) <= front_[first];
  }

  struct NodeLink {
    double delay = 0;
    double inputs = 0;  // seconds to send the layer inputs of the front
    double kv = 0;      // and the KV of the rest
  };

  /// For each layer a node sends the inputs of the front, then the KV of the rest. Returns when the
  /// inputs of the first and of the last layer have arrived, then when their KV has.
  Latest<4>::Times arrivals(const NodeLink& link) const {
    const double all = link.inputs + link.kv;
    const double first = link.delay + link.inputs / layers_;
    return {first, first + all * (layers_ - 1) / layers_, link.delay + all / layers_,
            link.delay + all};
  }

  /// The engine computes K and V of the front from the inputs, in `gemm`, then the layer for the
  /// other tokens, in `rest`. As in start_behind(), the first or the last layer decides.
  double finish_inputs(const Latest<4>::Times& arrived, double gemm, double rest) const {
    const auto [first_inputs, last_inputs, first_kv, last_kv] = arrived;
    if (last_kv > request_.load_deadline_s) return kNever;
    return std::max({gemm + rest, first_inputs + gemm + rest, last_inputs + (gemm + rest) / layers_,
                     first_kv + gemm + rest - gemm / layers_, last_kv + rest / layers_});
  }

  ChunkPlace place_of_inputs(uint32_t chunk, uint64_t bytes) const {
    if (request_.input_chunks.empty()) {
      ChunkPlace place = request_.chunks[chunk];
      place.bytes = bytes;
      return place;
    }
    return chunk < request_.input_chunks.size() ? request_.input_chunks[chunk] : ChunkPlace{};
  }

  void split_by_inputs() {
    const LayerInputs& inputs = *request_.inputs;
    const double chunk_bytes = inputs.bytes_per_token * request_.shape.tokens;
    const double ratio = chunk_bytes / static_cast<double>(request_.shape.bytes);
    if (!(ratio > 0 && ratio < 1) || !(inputs.seconds_per_token >= 0)) return;
    ChunkShape shape = request_.shape;
    shape.bytes = static_cast<uint64_t>(chunk_bytes);
    std::vector<NodeLink> links(request_.rates.size());
    Latest<4> latest(links.size());
    for (uint32_t i = 0; i < out_.stored; ++i) {
      NodeLink& link = links[loads_[i].node];
      link.delay = std::max(link.delay, loads_[i].delay);
      link.kv += loads_[i].seconds;
    }
    for (uint32_t n = 0; n < links.size(); ++n) latest.set(n, arrivals(links[n]));
    for (uint32_t front = 1; front <= out_.stored; ++front) {
      const ChunkLoad input =
          load_of(shape, place_of_inputs(front - 1, shape.bytes), request_.rates);
      if (!input.usable) return;
      const ChunkLoad& chunk = loads_[front - 1];
      links[chunk.node].kv = std::max(links[chunk.node].kv - chunk.seconds, 0.0);
      links[input.node].inputs += input.seconds;
      links[input.node].delay = std::max(links[input.node].delay, input.delay);
      latest.set(input.node, arrivals(links[input.node]));
      if (chunk.node != input.node) latest.set(chunk.node, arrivals(links[chunk.node]));
      const double gemm =
          inputs.seconds_per_token * tokens(uint64_t{front} * request_.shape.tokens);
      const Rest& rest = rest_[out_.stored];
      offer(PlanKind::input_split,
            {finish_inputs(latest(), gemm, rest.first_step) + rest.later_steps, 0, out_.stored,
             front});
    }
  }

  /// The engine has not said how fast it computes, so only loading has a time.
  void load_unmeasured() {
    LoadTime kv(request_.rates.size(), layers_);
    for (uint32_t i = 0; i < out_.stored; ++i) kv.add(loads_[i]);
    offer(PlanKind::load_all, {finish(kv, 0, {}), 0, out_.stored});
  }

  void choose() {
    const auto faster = [](const PlanOption& a, const PlanOption& b) {
      return a.seconds < b.seconds;
    };
    const double best = std::min_element(out_.by_kind.begin(), out_.by_kind.end(), faster)->seconds;
    if (!prefill_.known()) {
      const bool loads = out_[PlanKind::load_all].seconds < kNever;
      out_.best = loads ? PlanKind::load_all : PlanKind::compute_all;
      return;
    }
    for (size_t kind = 0; kind < kPlanKinds; ++kind) {  // simple ones first
      if (out_.by_kind[kind].seconds > best * kWorthwhile) continue;
      out_.best = static_cast<PlanKind>(kind);
      return;
    }
  }

  const PlanRequest& request_;
  const PrefillTime& prefill_;
  const double layers_;
  std::vector<ChunkLoad> loads_;
  std::vector<double> front_;
  std::vector<Rest> rest_;
  PlanOptions out_;
};
}  // namespace

ChunkShape chunk_shape_of(const Geometry& geometry) {
  return {geometry.tokens_per_chunk, total_bytes(sections_of(geometry, geometry.tokens_per_chunk)),
          static_cast<uint32_t>(geometry.layers.size())};
}

LayerInputs layer_inputs_of(const Geometry& geometry, uint32_t hidden, double flops_per_s) {
  double bytes = 0;
  double columns = 0;  // of the matrices that make K and V
  for (const LayerGeometry& layer : geometry.layers) {
    if (layer.alias_of >= 0) continue;
    const uint32_t v_width = layer.attention == Attention::mla ? 0 : layer.v_width();
    bytes += hidden * bytes_of(layer.dtype);
    columns += layer.kv_heads * (layer.head_dim + v_width);
  }
  return {bytes, 2.0 * hidden * columns / flops_per_s};
}

PlanOptions plan(const PlanRequest& request) {
  return Planner(request).run();
}

double load_seconds(const ChunkShape& shape, std::span<const ChunkPlace> chunks,
                    std::span<const NodeLoadRates> rates) {
  LoadTime time(rates.size(), 1);
  for (const ChunkPlace& chunk : chunks) {
    const ChunkLoad load = load_of(shape, chunk, rates);
    if (load.usable) time.add(load);
  }
  return time.last_layer();
}
}  // namespace terrace
