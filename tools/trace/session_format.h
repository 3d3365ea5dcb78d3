// Converts sessions in the format of WEKA's agent traces to records. docs/reference/traces.md has
// the rules for their times and ids.
//
//   {"block_size": 64, "hash_id_scope": "local", "requests": [
//     {"t": s, "in": n, "out": n, "hash_ids": [..]},
//     {"t": s, "type": "subagent", "requests": [..]}]}
#pragma once
#include <cstdint>
#include <functional>
#include <queue>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "tools/trace/trace_record.h"

namespace terrace {

inline constexpr uint32_t kWekaBlockTokens = 64;

/// Whether `head` is the beginning of a session, or of an array of sessions.
bool begins_session(std::string_view head);

/// Parses the sessions of one trace, in their order. Thread-confined.
class SessionParser {
 public:
  explicit SessionParser(const TraceReading& reading);

  /// Appends the requests of the session `text` and of its sub-agents to `records`. Their times and
  /// ids are those of the whole trace.
  /// kInvalidArgument: the message names the entry, such as "requests[3].requests[0]", and its
  /// field. kResourceExhausted: the sessions so far exceed TraceReading::sort_bytes.
  Status parse(std::string_view text, TraceRecords* records);

 private:
  long double schedule(long double first, long double last);

  bool separate_ids_;
  uint32_t concurrent_;  // 0: all
  uint64_t bytes_max_;
  uint64_t bytes_ = 0;
  uint64_t id_offset_ = 0;
  int64_t agents_ = 0;
  /// The times at which the running sessions end, the earliest on top.
  std::priority_queue<long double, std::vector<long double>, std::greater<>> ends_;
};
}  // namespace terrace
