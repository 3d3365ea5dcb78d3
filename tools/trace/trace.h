// One request of a trace, and the limits of all trace readers.
//
// A trace says which KV blocks each request needs, not what they contain.
#pragma once
#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/clock.h"

namespace terrace {

// These limits bound the memory of a reader. A line that exceeds one is refused, never truncated.
inline constexpr size_t kTraceLineBytesMax = size_t{8} << 20;
inline constexpr size_t kTraceSessionBytesMax = size_t{1} << 30;
inline constexpr size_t kTraceIdsPerRequestMax = size_t{1} << 20;
inline constexpr uint32_t kTraceBlockTokensMax = 1u << 20;
inline constexpr Nanos kTraceSpanMax = seconds(1'000'000'000);  // far below the overflow of Nanos

struct TraceRequest {
  Nanos time{0};          // arrival, since the start of the trace
  uint32_t category = 0;  // as in the trace; 0 if it has none
  int64_t turn = -1;      // -1: the trace has none
  int64_t session = -1;
  uint64_t input_tokens = 0;
  uint64_t output_tokens = 0;
  /// Equal ids mean equal KV. Usually an id stands for its whole prefix, but not always: it may
  /// follow different ids in different requests. So an index must not derive a block's prefix from
  /// its id.
  std::vector<uint64_t> block_ids;
  bool operator==(const TraceRequest&) const = default;
};

/// How to read several logs in one file, if the time begins again with each.
enum class JoinedLogs : uint8_t {
  refuse,
  merge,  // they ran at the same time
  append  // each begins when the one before it ends
};

/// What a file may leave open. Messages name each field by its option of the commands.
struct TraceReading {
  Nanos time_unit{0};         // of times that are numbers; 0: by the format and their magnitude
  uint32_t block_tokens = 0;  // 0: as the file states, or as usual in its format
  JoinedLogs joined = JoinedLogs::refuse;
  bool separate_ids = false;  // equal ids in two joined logs mean different blocks and sessions
  /// Memory for requests that are read ahead to sort them. 0: 256 MiB. Sessions are read whole, and
  /// get a quarter of the machine's memory.
  uint64_t sort_bytes = 0;
  uint32_t concurrent_sessions = 0;  // the next session starts when one of so many ends; 0: all
};

/// TraceWriter does not write `weka`.
enum class TraceFormat : uint8_t { mooncake_jsonl, qwen_jsonl, kvt, weka };
const char* name_of(TraceFormat format);
}  // namespace terrace
