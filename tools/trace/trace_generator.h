// Generates a trace that resembles a real one, for tests and trials without a recorded trace. A
// seed gives the same trace on every machine.
//
// Conversations start over time, and several share a system prompt. A later turn repeats the
// conversation's history and adds new tokens. The last block of a request is often partial.
#pragma once
#include <cstdint>
#include <vector>

#include "base/system/prng.h"
#include "tools/trace/trace.h"

namespace terrace {

struct TraceShape {
  uint32_t requests = 1000;
  uint32_t block_tokens = 512;
  double requests_per_second = 3.0;
  uint32_t system_prompts = 4;            // number of different ones
  uint32_t system_prompt_blocks = 2;      // length of each
  uint32_t new_blocks_max = 24;           // that one turn adds
  uint32_t return_percent = 45;           // share of requests that continue a conversation
  uint32_t blocks_per_request_max = 256;  // a conversation ends before it exceeds this
};

/// Makes the requests one by one, in order of time. Thread-confined.
class TraceGenerator {
 public:
  TraceGenerator(const TraceShape& shape, uint64_t seed);
  TraceRequest next();
  /// The number of different blocks in the requests so far.
  uint64_t unique_blocks() const { return unique_blocks_; }

 private:
  struct Conversation {
    int64_t session = 0;
    int64_t turn = 0;
    std::vector<uint64_t> history;
  };
  Conversation& pick();

  const TraceShape shape_;
  Prng random_;
  std::vector<Conversation> open_;  // the most recently used one is last
  std::vector<bool> prompt_used_;
  uint64_t next_id_ = 0;
  uint64_t unique_blocks_ = 0;
  int64_t sessions_ = 0;
  double now_s_ = 0;
};

/// The first `shape.requests` requests of a TraceGenerator.
std::vector<TraceRequest> generate_trace(const TraceShape& shape, uint64_t seed);
}  // namespace terrace
