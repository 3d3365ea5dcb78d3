// The calls about loading and computing.
#include <algorithm>
#include <cstring>
#include <vector>

#include "client/capi/handle.h"

namespace terrace::capi {

std::vector<KeyInfo> infos_of(const terrace_key_info* from, size_t count) {
  std::vector<KeyInfo> to(count);
  for (size_t i = 0; i < count; ++i) {
    to[i].code = static_cast<StatusCode>(from[i].code);
    to[i].tiers = static_cast<TierMask>(from[i].tiers);
    to[i].bytes = from[i].bytes;
    to[i].load_us = static_cast<uint32_t>(std::min<uint64_t>(from[i].load_us, UINT32_MAX));
  }
  return to;
}

namespace {

uint64_t known_time(std::chrono::nanoseconds time) {
  return time == std::chrono::nanoseconds::max() ? 0 : static_cast<uint64_t>(time.count());
}

uint64_t compute_time(const Estimate& estimate) {
  if (estimate.plan.kind == PlanKind::compute_all) return known_time(estimate.plan.time);
  const auto found =
      std::find_if(estimate.others.begin(), estimate.others.end(),
                   [](const LoadPlan& plan) { return plan.kind == PlanKind::compute_all; });
  return found == estimate.others.end() ? 0 : known_time(found->time);
}

uint64_t load_time(const Estimate& estimate) {
  constexpr uint64_t kLongest = INT64_MAX;  // of a range, so the sum of two fits
  uint64_t sum = 0;
  for (const RangeEstimate& range : estimate.ranges) {
    sum = std::min(sum + static_cast<uint64_t>(range.load_time.count()), kLongest);
  }
  return sum;
}
}  // namespace
}  // namespace terrace::capi

namespace capi = terrace::capi;

// NOLINTNEXTLINE(readability-function-size): the parameters are those of the C interface
int32_t terrace_estimate(terrace_client* client, uint32_t ns, const uint8_t* keys,
                         const terrace_key_info* infos, size_t count, uint64_t prompt_tokens,
                         uint32_t deadline_ms, terrace_plan* plan) {
  return terrace_estimate_groups(client, ns, keys, infos, count, prompt_tokens, deadline_ms, 0,
                                 plan);
}

// NOLINTNEXTLINE(readability-function-size): the parameters are those of the C interface
int32_t terrace_estimate_groups(terrace_client* client, uint32_t ns, const uint8_t* keys,
                                const terrace_key_info* infos, size_t count, uint64_t prompt_tokens,
                                uint32_t deadline_ms, double other_bytes, terrace_plan* plan) {
  terrace::EstimateOptions options;
  options.other_bytes = other_bytes;
  options.prompt_tokens = prompt_tokens;
  options.deadline = std::chrono::milliseconds(deadline_ms);
  const auto estimate = client->client->estimate(
      terrace::NamespaceId{ns}, capi::keys_of(keys, count), capi::infos_of(infos, count), options);
  if (!estimate.ok()) return capi::report(estimate.status());
  capi::write(terrace_plan{0, estimate->plan.end, capi::known_time(estimate->plan.time),
                           capi::compute_time(*estimate), capi::load_time(*estimate)},
              plan);
  return capi::report(terrace::ok_status());
}

void terrace_report_compute(terrace_client* client, uint64_t tokens, uint64_t elapsed_ns) {
  client->client->report_compute(
      tokens, std::chrono::nanoseconds(std::min<uint64_t>(elapsed_ns, INT64_MAX)));
}

size_t terrace_rates(terrace_client* client, char* text, size_t capacity) {
  const std::string rates = client->client->rates();
  if (capacity > 0) {
    const size_t some = std::min(rates.size(), capacity - 1);
    std::memcpy(text, rates.data(), some);
    text[some] = 0;
  }
  return rates.size();
}

void terrace_add_rates(terrace_client* client, const char* text) {
  if (text != nullptr) client->client->add_rates(text);
}
