#include "tools/evaluation/sim/cache_trace.h"

#include <chrono>
#include <unordered_map>

namespace terrace {

CacheTrace::CacheTrace(std::span<const TraceRequest> requests, uint32_t block_tokens)
    : block_tokens_(block_tokens) {
  size_t references = 0;
  for (const TraceRequest& request : requests) references += request.block_ids.size();
  blocks_.reserve(references);
  std::unordered_map<uint64_t, uint32_t> numbers;
  for (const TraceRequest& request : requests) {
    for (const uint64_t id : request.block_ids) {
      blocks_.push_back(
          numbers.try_emplace(id, static_cast<uint32_t>(numbers.size())).first->second);
    }
  }
  unique_ = numbers.size();
  next_request_.resize(references);
  std::vector<uint32_t> next(unique_, kNever);
  requests_.resize(requests.size());
  size_t end = references;
  for (size_t i = requests.size(); i-- > 0;) {
    const size_t begin = end - requests[i].block_ids.size();
    for (size_t at = begin; at < end; ++at) next_request_[at] = next[blocks_[at]];
    for (size_t at = begin; at < end; ++at) next[blocks_[at]] = static_cast<uint32_t>(i);
    BlockRequest& request = requests_[i];
    request.time_s = std::chrono::duration<double>(requests[i].time).count();
    request.category = requests[i].category;
    request.turn = requests[i].turn;
    request.session = requests[i].session;
    request.input_tokens = requests[i].input_tokens;
    request.output_tokens = requests[i].output_tokens;
    request.block_tokens = block_tokens;
    request.blocks = std::span(blocks_).subspan(begin, end - begin);
    request.next_request = std::span(next_request_).subspan(begin, end - begin);
    end = begin;
  }
}
}  // namespace terrace
