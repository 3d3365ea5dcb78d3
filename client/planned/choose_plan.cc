#include "client/planned/choose_plan.h"

#include <algorithm>
#include <utility>

#include "base/limits.h"

namespace terrace {
namespace {

double as_seconds(Nanos time) {
  return static_cast<double>(time.count()) * 1e-9;
}

PrefillTime prefill_time(const Estimate& estimate) {
  std::vector<PrefillTime::Point> points;
  for (const ComputeTime& one : estimate.compute_times) {
    if (one.time.count() <= 0) return PrefillTime();
    points.push_back({static_cast<double>(one.tokens), as_seconds(one.time)});
  }
  return PrefillTime(points);
}

Status check_request(const PlannedLoadRequest& request) {
  const size_t count = request.keys.size();
  if (!request.inputs.keys.empty() && request.input_pool.empty()) {
    return error(StatusCode::kInvalidArgument,
                 "planned load: " + std::to_string(request.inputs.keys.size()) +
                     " keys of layer inputs, but input_pool is empty");
  }
  const bool blocks_match =
      count == 0 || (!request.block_ids.empty() && request.block_ids.size() % count == 0);
  if (blocks_match && request.chunk_tokens > 0 && request.step_chunks > 0) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "planned load: " + std::to_string(request.block_ids.size()) + " blocks for " +
                   std::to_string(count) + " chunks of " + std::to_string(request.chunk_tokens) +
                   " tokens, " + std::to_string(request.step_chunks) +
                   " of them in a step; needs the same number of blocks for each chunk, and 1 or "
                   "more of each");
}

/// The end of the last stored range that saves more time than the ranges before it lose. The
/// planner looks at one run of stored chunks, but the schedule also loads those behind a gap.
uint32_t end_behind_gaps(const Estimate& estimate) {
  uint32_t end = estimate.plan.end;
  double saved = 0;
  bool behind_gap = false;
  for (const RangeEstimate& range : estimate.ranges) {
    if (range.first < estimate.plan.end) continue;
    behind_gap = behind_gap || !range.loadable;
    if (!range.loadable || !behind_gap) continue;
    saved += as_seconds(range.compute_time - range.load_time);
    if (saved <= 0 && !estimate.compute_times.empty()) continue;
    end = range.first + range.count;
    saved = 0;
  }
  return end;
}

/// What the schedule needs to know of the estimate.
LoadScheduleOptions schedule_options(const PlannedLoadRequest& request, const Estimate& estimate) {
  LoadScheduleOptions options;
  options.chunk_tokens = request.chunk_tokens;
  options.prompt_tokens = std::max<uint64_t>(request.prompt_tokens, 1);
  for (const PoolSegment& plane : request.pool) {
    options.layers = std::max(options.layers, plane.layer + 1u);
  }
  options.step_chunks = request.step_chunks;
  options.token_split = request.token_split;
  options.end = estimate.plan.end;
  const size_t blocks = request.block_ids.size() / std::max<size_t>(request.keys.size(), 1);
  options.fetch_chunks = static_cast<uint32_t>(std::clamp<size_t>(
      kBlockIdsPerRequestMax / std::max<size_t>(blocks, 1), 1, kKeysPerRequestMax));
  if (estimate.plan.kind == PlanKind::input_split) {
    options.from_inputs = std::min(estimate.plan.from_inputs, options.fetch_chunks);
  }
  // The split moves with the real speeds, so chunks of the same tier behind it may be loaded, too.
  for (const RangeEstimate& range : estimate.ranges) {
    const bool has_end = range.first < options.end && options.end <= range.first + range.count;
    if (has_end && estimate.plan.kind == PlanKind::token_split) {
      options.end = range.first + range.count;
      break;
    }
  }
  double load = 0;
  uint32_t chunks = 0;
  for (const RangeEstimate& range : estimate.ranges) {
    options.loadable.insert(options.loadable.end(), range.count, range.loadable);
    if (!range.loadable || range.first >= options.end) continue;
    load += as_seconds(range.load_time);
    chunks += range.count;
  }
  options.chunk_seconds = chunks == 0 ? 0 : load / chunks;
  options.prefill = prefill_time(estimate);
  return options;
}

/// An input split completes no chunk before its last layer, so a node that fails wastes all the
/// time until then. A token split wastes none.
bool risks_too_much(const LoadScheduleOptions& options) {
  if (options.from_inputs == 0 || !options.token_split || !options.prefill.known()) return false;
  const double compute_all = options.prefill.of_first(static_cast<double>(options.prompt_tokens));
  return options.chunk_seconds * options.end > LoadSchedule::kWaitShare * compute_all;
}

double block_bytes(const BlockBatch& batch) {
  double sum = 0;
  for (const DeviceSegment& plane : batch.pool) sum += static_cast<double>(plane.block_bytes);
  return sum;
}

/// As EstimateOptions::other_bytes.
double other_bytes(const PlannedBlocksRequest& request) {
  const auto bytes = [](const BlockBatch& batch) {
    return block_bytes(batch) * static_cast<double>(batch.block_ids.size());
  };
  double sum = 0;
  for (const BlockBatch& group : request.other_groups) sum += bytes(group);
  return sum / std::max(bytes(request.blocks), 1.0);
}

/// The bytes of a chunk's layer inputs, of those of its KV. 0: the engine does not use inputs.
double input_ratio(const PlannedBlocksRequest& request) {
  if (request.inputs.pool.empty()) return 0;
  return block_bytes(request.inputs) / block_bytes(request.blocks) / (1 + other_bytes(request));
}

/// Inputs pay while the engine projects them about as fast as they arrive. On a faster link a mix
/// with KV would gain little over computing the front in the same time.
bool inputs_pay(const PlannedBlocksRequest& request, const LoadScheduleOptions& options) {
  constexpr double kKeepsUp = 0.8;
  const double ratio = input_ratio(request);
  const double arrive = options.chunk_seconds * ratio;
  return ratio < 1 && arrive * request.input_tokens_per_s >= kKeepsUp * options.chunk_tokens;
}
}  // namespace

StatusOr<ChosenPlan> choose_plan(Client* client, const PlannedLoadRequest& request) {
  TERRACE_RETURN_IF_ERROR(check_request(request));
  PlannedLoadRequest whole = request;
  if (whole.prompt_tokens == 0) whole.prompt_tokens = request.keys.size() * request.chunk_tokens;
  EstimateOptions wanted;
  wanted.prompt_tokens = whole.prompt_tokens;
  wanted.deadline = request.deadline;
  wanted.by_layer = request.by_layer;
  wanted.step_chunks = request.step_chunks;
  wanted.token_split = request.token_split;
  wanted.inputs = request.inputs;
  TERRACE_ASSIGN_OR_RETURN(Estimate estimate,
                           client->estimate(request.ns, request.keys, request.found, wanted));
  LoadScheduleOptions options = schedule_options(whole, estimate);
  if (risks_too_much(options)) {
    wanted.inputs = {};
    TERRACE_ASSIGN_OR_RETURN(estimate,
                             client->estimate(request.ns, request.keys, request.found, wanted));
    estimate.plan.reason += "; layer inputs would be faster, but too late if a node failed";
    options = schedule_options(whole, estimate);
  }
  return ChosenPlan{std::move(estimate.plan), std::move(options)};
}

StatusOr<ChosenBlockPlan> choose_block_plan(Client* client, const PlannedBlocksRequest& request,
                                            uint32_t chunk_tokens) {
  const BlockBatch& blocks = request.blocks;
  PlannedLoadRequest plain{
      .keys = blocks.keys, .block_ids = blocks.block_ids, .chunk_tokens = chunk_tokens};
  plain.prompt_tokens =
      request.prompt_tokens > 0 ? request.prompt_tokens : blocks.keys.size() * plain.chunk_tokens;
  plain.step_chunks = std::max(request.step_chunks, 1u);
  // The deadline is that of each part of the load, so it does not limit the whole.
  const EstimateOptions wanted{.prompt_tokens = plain.prompt_tokens,
                               .deadline = std::chrono::hours(1),
                               .token_split = true,
                               .other_bytes = other_bytes(request) + request.other_bytes,
                               .place = blocks.place};
  TERRACE_ASSIGN_OR_RETURN(Estimate estimate,
                           client->estimate(blocks.ns, blocks.keys, request.found, wanted));
  estimate.plan.end = end_behind_gaps(estimate);
  ChosenBlockPlan chosen{{estimate.plan, schedule_options(plain, estimate)}, {}};
  chosen.options.ready = request.ready;
  chosen.options.long_steps = true;
  for (const DeviceSegment& plane : blocks.pool) {
    chosen.options.layers = std::max(chosen.options.layers, plane.layer + 1u);
  }
  chosen.expected.end = chosen.options.end;
  if (!estimate.compute_times.empty()) {
    chosen.expected.time = estimate.plan.time;
    chosen.expected.compute_all = estimate.compute_times.front().time;
  }
  chosen.inputs_pay = inputs_pay(request, chosen.options);
  if (chosen.inputs_pay && !request.inputs_found.empty()) {
    const auto stored = std::count_if(request.inputs_found.begin(), request.inputs_found.end(),
                                      [](const KeyInfo& info) { return info.bytes > 0; });
    const double share = static_cast<double>(stored) / static_cast<double>(blocks.keys.size());
    chosen.options.chunk_seconds *= 1 - share * (1 - input_ratio(request));
  }
  return chosen;
}
}  // namespace terrace
