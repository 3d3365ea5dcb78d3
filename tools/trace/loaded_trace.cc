#include "tools/trace/loaded_trace.h"

#include <sys/resource.h>

#include <algorithm>
#include <cmath>

#include "base/system/machine_memory.h"
#include "tools/trace/sampled_map.h"

namespace terrace {
namespace {
// Measured with the policies `value` and `learned` on two tiers, and rounded up.
constexpr double kBytesPerRequest = 200;
constexpr double kBytesPerReference = 16;
constexpr double kBytesPerUniqueBlock = 200;  // in each simulation
constexpr size_t kSampledBlocks = 1 << 14;    // count the different ones to about 1 %
constexpr uint32_t kSampledRequests = 4096;   // of a generated trace

struct TraceSize {
  double trace_bytes() const {
    return requests * kBytesPerRequest + references * kBytesPerReference;
  }
  double simulation_bytes() const { return std::max(unique, 1.0) * kBytesPerUniqueBlock; }
  /// `cure`: what to do if the trace is too large.
  Status check(const std::string& name, uint64_t memory_bytes, const char* cure) const {
    const auto text = [](double number) { return std::to_string(std::llround(number)); };
    const double needed = trace_bytes() + simulation_bytes();
    const auto memory = static_cast<double>(memory_bytes);
    if (references <= kLoadedBlocksMax && needed <= memory) return ok_status();
    const std::string what = references > kLoadedBlocksMax
                                 ? "names " + text(references) + " blocks or more; the limit is " +
                                       std::to_string(kLoadedBlocksMax)
                                 : "needs " + text(std::ceil(needed / 0x1p20)) +
                                       " MiB of memory or more; this process can get " +
                                       std::to_string(memory_bytes >> 20) + " MiB";
    return error(StatusCode::kResourceExhausted, name + " " + what + ": " + cure);
  }
  unsigned simulations_max(uint64_t memory_bytes) const {
    const double left = static_cast<double>(memory_bytes) - trace_bytes();
    return static_cast<unsigned>(std::clamp(left / simulation_bytes(), 1.0, 4096.0));
  }

  double requests = 0;
  double references = 0;
  double unique = 0;
};
}  // namespace

StatusOr<LoadedTrace> load_trace(TraceReader reader, uint64_t requests_max, uint64_t memory_bytes) {
  if (requests_max == 0) requests_max = UINT64_MAX;
  LoadedTrace out{{}, reader.block_tokens()};
  SampledMap<bool> blocks(kSampledBlocks);
  uint64_t references = 0;
  // The blocks that the reader holds count from the start, before they take any memory.
  TraceSize size{.references = static_cast<double>(reader.blocks_ahead(requests_max))};
  for (;;) {
    TERRACE_RETURN_IF_ERROR(
        size.check(reader.name(), memory_bytes, "take a part of it with --requests"));
    if (out.requests.size() == requests_max) break;
    TraceRequest request;
    TERRACE_ASSIGN_OR_RETURN(const bool more, reader.next(&request));
    if (!more) break;
    bool is_new = false;
    for (const uint64_t id : request.block_ids) blocks.find_or_add(id, &is_new);
    references += request.block_ids.size();
    size = {size.requests + 1, std::max(size.references, static_cast<double>(references)),
            static_cast<double>(blocks.keys())};
    out.requests.push_back(std::move(request));
  }
  out.simulations_max = size.simulations_max(memory_bytes);
  return out;
}

StatusOr<LoadedTrace> load_generated_trace(const TraceShape& shape, uint64_t seed,
                                           uint64_t memory_bytes) {
  TraceGenerator sample(shape, seed);
  const uint32_t sampled = std::clamp(shape.requests, 1U, kSampledRequests);
  const double scale = static_cast<double>(shape.requests) / sampled;
  TraceSize size{.requests = static_cast<double>(shape.requests)};
  for (uint32_t i = 0; i < sampled; ++i) {
    size.references += scale * static_cast<double>(sample.next().block_ids.size());
  }
  size.unique = scale * static_cast<double>(sample.unique_blocks());
  TERRACE_RETURN_IF_ERROR(
      size.check("a generated trace of " + std::to_string(shape.requests) + " requests",
                 memory_bytes, "lower --requests"));
  return LoadedTrace{generate_trace(shape, seed), shape.block_tokens,
                     size.simulations_max(memory_bytes)};
}

uint64_t memory_for_traces() {
  const std::optional<MemoryLeft> left = memory_left();
  const uint64_t bytes = left ? left->bytes : machine_memory_bytes();
  rlimit limit{};
  return ::getrlimit(RLIMIT_AS, &limit) == 0 ? std::min<uint64_t>(bytes, limit.rlim_cur) : bytes;
}
}  // namespace terrace
