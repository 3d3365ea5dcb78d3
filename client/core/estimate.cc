#include "client/core/estimate.h"

#include <algorithm>
#include <bit>
#include <cmath>
#include <optional>

#include "client/plan/planner.h"

namespace terrace {
namespace {

using std::chrono::nanoseconds;

nanoseconds time_of(double seconds) {
  if (!(seconds < 9e9)) return nanoseconds::max();
  return nanoseconds(static_cast<int64_t>(seconds * 1e9));
}

LoadPlan load_plan(const PlanRequest& request, const PlanOptions& options, PlanKind kind) {
  const PlanOption& option = options[kind];
  const bool computes_only = kind == PlanKind::compute_all;
  return {kind,
          computes_only ? 0 : option.first,
          computes_only ? 0 : option.end,
          time_of(option.seconds),
          explain(request, options, kind),
          option.from_inputs};
}

/// The rates of the nodes now, and how sure they are.
struct Rates {
  std::vector<NodeLoadRates> rates;
  std::vector<std::array<double, kTierCount>> confidence;
};

Rates rates_now(const Measurements& measurements, Nanos now) {
  Rates out;
  for (const NodeMeasurements& node : measurements.loads()) {
    out.rates.emplace_back();
    out.confidence.emplace_back();
    for (size_t t = 0; t < kTierCount; ++t) {
      const MeasuredRate measured = node.rate(static_cast<Tier>(t), now);
      out.rates.back()[t] = measured.rate;
      out.confidence.back()[t] = measured.confidence;
    }
  }
  return out;
}

/// The tier from which a node reads an object: DRAM before HBM, then the faster one.
Tier tier_read(TierMask tiers) {
  if ((tiers & mask_of(Tier::dram)) != 0) return Tier::dram;
  return static_cast<Tier>(std::countr_zero(tiers));
}

/// The node's own estimate of the time to the first byte includes its queue of this moment.
void add_queue(const KeyInfo& info, const ChunkPlace& place, std::vector<NodeLoadRates>* rates) {
  LoadRate& rate = (*rates)[place.node][static_cast<size_t>(place.tier)];
  rate.delay_s = std::max(rate.delay_s, info.load_us * 1e-6);
}

/// If the place names several nodes, a key without a known holder counts for the first of them.
std::vector<KeyPlace> holders_of(const ClientTables& tables, std::span<const ChunkKey> keys,
                                 const PromptPlace& place) {
  if (place.holders[0] == kAnyNode) return tables.places.find(keys);
  const NodeList nodes = tables.nodes.list();
  const auto first = index_of(nodes.candidates, place.holders[0]);
  std::vector<KeyPlace> holders;
  holders.reserve(keys.size());
  for (const uint32_t slot : tables.places.sources(nodes, keys, place, true)) {
    holders.push_back({.holder = slot == kNoSlot && first ? nodes.slots[*first] : slot});
  }
  return holders;
}

std::vector<ChunkPlace> places_of(std::span<const KeyPlace> keys, std::span<const KeyInfo> found,
                                  std::vector<NodeLoadRates>* rates) {
  std::vector<ChunkPlace> places(keys.size());
  for (size_t i = 0; i < keys.size(); ++i) {
    if (found[i].code != StatusCode::kOk) continue;
    const Tier tier = tier_read(found[i].tiers);
    if (static_cast<size_t>(tier) >= kTierCount) continue;  // in no tier that this client knows
    // Without a known holder, the first node stands for any.
    places[i] = {true, tier, keys[i].holder < rates->size() ? keys[i].holder : 0, found[i].bytes};
    add_queue(found[i], places[i], rates);
  }
  return places;
}

/// The width of the inputs follows from the first chunk that has them. Their keys say that all have
/// the same.
std::optional<LayerInputs> inputs_of(std::span<const ChunkPlace> places, uint32_t chunk_tokens,
                                     double tokens_per_s) {
  const auto stored = std::find_if(places.begin(), places.end(),
                                   [](const ChunkPlace& place) { return place.stored; });
  if (stored == places.end() || !(tokens_per_s > 0)) return std::nullopt;
  return LayerInputs{static_cast<double>(stored->bytes) / chunk_tokens, 1 / tokens_per_s};
}

/// The chunks of a coded namespace differ in size, and must be decoded. The planner gets chunks of
/// their mean size, and rates that include the decoding.
void count_decoding(const ChunkCodec& codec, const CodingRates& coding, ChunkShape* shape,
                    std::vector<ChunkPlace>* places, std::vector<NodeLoadRates>* rates) {
  uint64_t chunks = 0, bytes = 0;
  double decode_seconds = 0;
  for (const ChunkPlace& place : *places) {
    if (!place.stored) continue;
    ++chunks;
    bytes += place.bytes;
    if (place.bytes == codec.chunk_bytes()) continue;
    decode_seconds += static_cast<double>(codec.chunk_bytes()) /
                      coding.decode_rate(place.bytes > codec.hot_bytes());
  }
  if (bytes == 0) return;
  shape->bytes = bytes / chunks;
  for (ChunkPlace& place : *places) place.bytes = shape->bytes;
  for (NodeLoadRates& of_node : *rates) {
    for (LoadRate& rate : of_node) {
      rate.bytes_per_s = 1 / CodingRates::load_seconds(1 / rate.bytes_per_s,
                                                       decode_seconds / static_cast<double>(bytes));
    }
  }
}

bool loadable(const ChunkPlace& place, const ChunkShape& shape) {
  return place.stored && place.bytes == shape.bytes;
}

std::vector<RangeEstimate> ranges_of(const PlanRequest& request, const Rates& rates,
                                     const PrefillMeasurements& prefill) {
  std::vector<RangeEstimate> ranges;
  const std::span<const ChunkPlace> chunks = request.chunks;
  for (size_t begin = 0, end = 0; begin < chunks.size(); begin = end) {
    RangeEstimate range;
    range.first = static_cast<uint32_t>(begin);
    range.loadable = loadable(chunks[begin], request.shape);
    range.tier = chunks[begin].tier;
    double confidence = 1;
    for (end = begin; end < chunks.size() && chunks[end].tier == range.tier &&
                      loadable(chunks[end], request.shape) == range.loadable;
         ++end) {
      if (!range.loadable) continue;
      range.bytes += chunks[end].bytes;
      confidence =
          std::min(confidence, rates.confidence[chunks[end].node][static_cast<size_t>(range.tier)]);
    }
    range.count = static_cast<uint32_t>(end - begin);
    const double first = static_cast<double>(begin * request.shape.tokens);
    const double last = static_cast<double>(end * request.shape.tokens);
    if (range.loadable) {
      range.load_time =
          time_of(load_seconds(request.shape, chunks.subspan(begin, end - begin), request.rates));
      range.load_confidence = static_cast<float>(confidence);
    }
    range.compute_time = time_of(request.prefill->of_range(first, last));
    range.compute_confidence = static_cast<float>(prefill.confidence(static_cast<uint64_t>(last)));
    ranges.push_back(range);
  }
  return ranges;
}

std::vector<ComputeTime> compute_times_of(const PrefillTime& prefill, uint64_t prompt_tokens) {
  constexpr size_t kTimes = 5;
  std::vector<ComputeTime> times;
  if (!prefill.known()) return times;
  for (uint64_t part = prompt_tokens; part > 0 && times.size() < kTimes; part /= 2) {
    times.push_back({part, time_of(prefill.of_first(static_cast<double>(part)))});
  }
  return times;
}
}  // namespace

StatusOr<Estimate> estimate_load(const ClientTables& tables, NamespaceId ns,
                                 std::span<const ChunkKey> keys, std::span<const KeyInfo> found,
                                 const EstimateOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const auto info, tables.namespaces.find(ns));
  if (info->chunk_shape->raw() || keys.size() != found.size()) {
    return error(
        StatusCode::kInvalidArgument,
        info->chunk_shape->raw()
            ? "estimate: namespace \"" + info->name + "\" has raw objects, which no engine computes"
            : "estimate: " + std::to_string(found.size()) + " results of a lookup for " +
                  std::to_string(keys.size()) + " keys");
  }
  const StoredInputs& inputs = options.inputs;
  if (inputs.keys.size() != inputs.found.size() ||
      (!inputs.keys.empty() && inputs.keys.size() != keys.size())) {
    return error(StatusCode::kInvalidArgument,
                 "estimate: " + std::to_string(inputs.keys.size()) + " keys and " +
                     std::to_string(inputs.found.size()) + " results of layer inputs for " +
                     std::to_string(keys.size()) + " chunks");
  }
  ChunkShape shape{info->tokens_per_chunk, info->chunk_shape->bytes(),
                   static_cast<uint32_t>(info->chunk_shape->layer_source.size())};
  Rates rates = rates_now(tables.measurements, tables.clock.now());
  std::vector<ChunkPlace> places =
      places_of(holders_of(tables, keys, options.place), found, &rates.rates);
  if (info->codec != nullptr)
    count_decoding(*info->codec, tables.measurements.coding(), &shape, &places, &rates.rates);
  for (NodeLoadRates& of_node : rates.rates) {
    for (LoadRate& rate : of_node) rate.bytes_per_s /= 1 + std::max(0.0, options.other_bytes);
  }
  const std::vector<ChunkPlace> input_places =
      places_of(tables.places.find(inputs.keys), inputs.found, &rates.rates);
  const PrefillMeasurements measured = tables.measurements.prefill();
  const PrefillTime prefill = measured.times();
  const Nanos deadline =
      options.deadline.count() > 0 ? options.deadline : tables.config.default_deadline;
  PlanRequest request;
  request.shape = shape;
  request.chunks = places;
  request.rates = rates.rates;
  request.prefill = &prefill;
  request.prompt_tokens =
      options.prompt_tokens > 0 ? options.prompt_tokens : uint64_t{keys.size()} * shape.tokens;
  request.load_deadline_s = std::chrono::duration<double>(deadline).count();
  request.inputs = inputs_of(input_places, shape.tokens, inputs.tokens_per_s);
  request.input_chunks = input_places;
  request.by_layer = options.by_layer;
  request.step_chunks = options.step_chunks;
  request.token_split = options.token_split;
  const PlanOptions plans = plan(request);
  Estimate estimate;
  estimate.ranges = ranges_of(request, rates, measured);
  estimate.compute_times = compute_times_of(prefill, request.prompt_tokens);
  for (size_t kind = 0; kind < kPlanKinds; ++kind) {
    LoadPlan one = load_plan(request, plans, static_cast<PlanKind>(kind));
    if (one.kind == plans.best) {
      estimate.plan = std::move(one);
    } else {
      estimate.others.push_back(std::move(one));
    }
  }
  return estimate;
}

}  // namespace terrace
