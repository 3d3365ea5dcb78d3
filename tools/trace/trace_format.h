// Converts a line of a trace to a record, and a request to a line. docs/reference/traces.md has the
// formats.
//
//   kvt       time_s TAB category TAB turn TAB session TAB input TAB output TAB ids ("0-11,57")
//   mooncake  {"timestamp": ms, "input_length": n, "output_length": n, "hash_ids": [..]}
//   qwen      {"chat_id", "parent_chat_id", "timestamp": s, "input_length", "output_length",
//              "type", "turn", "hash_ids"}
#pragma once
#include <string>
#include <string_view>

#include "base/status.h"
#include "tools/trace/trace_record.h"

namespace terrace {

inline constexpr uint32_t kMooncakeBlockTokens = 512;
inline constexpr uint32_t kQwenBlockTokens = 16;

/// Parses the lines of one .kvt file, in their order. Thread-confined.
class KvtParser {
 public:
  enum class Line : uint8_t {
    request,
    header,   // "# block_tokens=N"; the record has only `block_tokens`
    nothing,  // a comment, the names of the columns, or empty cells
    text      // anything else, such as a title
  };
  /// `record` must be new. kInvalidArgument: the message names the field, its value and the limit.
  StatusOr<Line> parse(std::string_view line, TraceRecord* record);

 private:
  Status parse_row(const std::vector<std::string_view>& cells, TraceRecord* record);
  StatusOr<StatedTime> time_of(std::string_view cell);
  StatusOr<uint64_t> tokens_of(std::string_view field, std::string_view cell) const;

  bool decimal_comma_ = false;  // a line has shown that the file writes 1.5 as 1,5
};

/// Adds the ids of a list such as "0-11,57" to `record`. Errors as KvtParser's.
Status parse_block_runs(std::string_view field, std::string_view text, TraceRecord* record);

/// Parses an object of either JSON format, and ignores unknown fields. Errors as KvtParser's.
Status parse_json_record(std::string_view text, TraceRecord* record);

/// TraceReader converts the result back to the same request, with times rounded down to
/// milliseconds.
std::string to_kvt_line(const TraceRequest& request);
/// As to_kvt_line(). The format has no category, turn and session.
std::string to_mooncake_line(const TraceRequest& request);
/// The same with all fields. TraceReader names the session after the first chat of the
/// conversation.
std::string to_qwen_line(const TraceRequest& request, const ChatLink& link);
}  // namespace terrace
