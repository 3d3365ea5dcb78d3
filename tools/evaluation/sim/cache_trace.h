// A trace in the form that the policies of tools/evaluation/sim/baselines/ read. Many simulations
// share one. Immutable after its construction.
#pragma once
#include <cstdint>
#include <span>
#include <vector>

#include "tools/evaluation/sim/baselines/block_policy.h"
#include "tools/trace/trace.h"

namespace terrace {

class CacheTrace {
 public:
  CacheTrace(std::span<const TraceRequest> requests, uint32_t block_tokens);
  CacheTrace(const CacheTrace&) = delete;
  CacheTrace& operator=(const CacheTrace&) = delete;

  const std::vector<BlockRequest>& requests() const { return requests_; }
  uint64_t references() const { return blocks_.size(); }  // block ids in all requests
  uint64_t unique_blocks() const { return unique_; }
  uint32_t block_tokens() const { return block_tokens_; }

 private:
  std::vector<BlockRequest> requests_;  // their spans are of the two arrays below
  std::vector<uint32_t> blocks_;
  std::vector<uint32_t> next_request_;
  uint64_t unique_ = 0;
  uint32_t block_tokens_ = 0;
};
}  // namespace terrace
