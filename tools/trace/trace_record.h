// A request as a file states it, and the grammar of the fields that all formats share. Pure
// functions.
#pragma once
#include <deque>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "tools/trace/trace.h"

namespace terrace {

/// Its multiples are far from each other. Adding them keeps the ids of logs or sessions apart.
inline constexpr uint64_t kIdScopeStep = 0x9E3779B97F4A7C15;

/// The conversation fields of a Qwen line; -1 if a field is missing.
struct ChatLink {
  int64_t chat = -1;
  int64_t parent = -1;
};

/// Ids that follow each other. A few bytes of a file can name a million blocks, so ids stay in this
/// form until somebody needs them.
struct BlockRun {
  uint64_t first = 0;
  uint64_t count = 0;
};

struct StatedTime {
  long double value = 0;  // has the digits for Unix time in nanoseconds
  bool is_date = false;   // `value` is in Unix seconds; otherwise its unit depends on the trace
};

struct TraceRecord {
  /// kInvalidArgument: the request would have more than kTraceIdsPerRequestMax blocks.
  Status add_blocks(uint64_t first, uint64_t last);

  StatedTime time;
  TraceRequest request;  // without its time and its blocks
  std::vector<BlockRun> runs;
  uint64_t blocks = 0;        // in `runs`
  uint32_t block_tokens = 0;  // 0: the record does not state it
  ChatLink link;
  bool names_parent = false;    // it has parent_chat_id, if only as -1
  Status chat_problem;          // of a field that only Qwen's format reads
  bool follows_header = false;  // it is the first after a line "# block_tokens=N"
  uint64_t line = 0;            // of the file, from 1
  uint64_t number = 0;          // among the requests or sessions of the file, from 1
  size_t file = 0;              // among the files of a folder, from 1; 0: there is no folder
};
using TraceRecords = std::deque<TraceRecord>;

/// kInvalidArgument with the message `FIELD is "TEXT"; WANT`.
Status bad_field(std::string_view field, std::string_view text, const std::string& want);
/// `text` without the spaces and tabs at its ends.
std::string_view without_blanks(std::string_view text);

/// A number from 0, or a date of ISO 8601 such as "2024-05-03T10:20:30.5+02:00". A date without a
/// zone is in UTC.
StatusOr<StatedTime> parse_stated_time(std::string_view field, std::string_view text);
/// A whole number in decimal, also with a point and zeros, as spreadsheets and pandas write it.
std::optional<uint64_t> parse_whole_number(std::string_view text);
/// The same, also negative (as its two's complement) or in hexadecimal after "0x".
std::optional<uint64_t> parse_numeric_id(std::string_view text);
/// The same, or hexadecimal digits of any length, which become 64 bits of their SHA-256.
std::optional<uint64_t> parse_block_id(std::string_view text);
/// 64 bits of the SHA-256 of `text`.
uint64_t id_of_text(std::string_view text);
/// kInvalidArgument: `text` is no number from 1 to kTraceBlockTokensMax.
StatusOr<uint32_t> parse_block_tokens(std::string_view field, std::string_view text);
}  // namespace terrace
