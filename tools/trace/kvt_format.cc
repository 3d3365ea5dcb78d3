#include <algorithm>
#include <array>
#include <cinttypes>
#include <cstdio>

#include "base/text/ascii.h"
#include "tools/trace/trace_format.h"

namespace terrace {
namespace {
constexpr size_t kColumns = 7;
constexpr size_t kCellsMax = 64;  // that a line is divided into; a spreadsheet adds empty ones
constexpr std::array<std::string_view, 7> kSpreadsheetErrors = {
    "#N/A", "#DIV/0!", "#VALUE!", "#REF!", "#NAME?", "#NUM!", "#NULL!"};
constexpr std::string_view kHeaderField = "block_tokens";
constexpr std::string_view kColumnNames =
    "time_s, category, turn, session, input_tokens, output_tokens, block_ids";
/// A part of each column's name.
constexpr std::array<std::string_view, kColumns> kColumnWords = {"time", "cat", "turn", "session",
                                                                 "in",   "out", "id"};

char separator_of(std::string_view line) {
  if (without_blanks(line).find('\t') != line.npos) return '\t';
  if (line.find(';') != line.npos) return ';';
  const std::string_view head = without_blanks(line.substr(0, line.find(',')));
  return std::count(head.begin(), head.end(), ' ') >= 3 ? ' ' : ',';
}

/// The cells without blanks and quotes. The list of ids may contain commas and spaces without
/// quotes, so with these separators it is the rest of the line.
std::vector<std::string_view> cells_of(std::string_view line, char separator) {
  std::vector<std::string_view> cells;
  for (bool more = true; more && cells.size() < kCellsMax;) {
    line.remove_prefix(std::min(line.find_first_not_of(' '), line.size()));
    const size_t quote = line.starts_with('"') ? line.find('"', 1) : line.npos;
    const bool is_rest = quote == line.npos && cells.size() + 1 == kColumns &&
                         (separator == ',' || separator == ' ');
    const size_t end = is_rest ? line.npos : line.find(separator, quote == line.npos ? 0 : quote);
    std::string_view cell = without_blanks(line.substr(0, end));
    while (is_rest && cell.ends_with(separator)) cell.remove_suffix(1);
    if (quote != line.npos && cell.ends_with('"')) {
      cell = without_blanks(cell.substr(1, cell.size() - 2));
    }
    cells.push_back(cell);
    more = end != line.npos;
    if (more) line.remove_prefix(end + 1);
  }
  while (cells.size() > kColumns && cells.back().empty()) cells.pop_back();
  return cells;
}

/// A spreadsheet's errors begin like comments.
bool is_comment(std::string_view line) {
  const std::string_view word = line.substr(0, line.find_first_of(" \t\",;"));
  return word.starts_with('#') &&
         std::count(kSpreadsheetErrors.begin(), kSpreadsheetErrors.end(), word) == 0;
}

/// Whether most cells begin like numbers. Then the line is a request, if perhaps a damaged one.
bool is_row(const std::vector<std::string_view>& cells) {
  size_t numbers = 0;
  size_t words = 0;
  for (const std::string_view cell : cells) {
    if (!cell.empty()) ++(cell.substr(0, 1).find_first_of("-0123456789") == 0 ? numbers : words);
  }
  const bool has_ids = cells.size() == kColumns && !cells.back().empty();
  return numbers > words && (numbers >= 3 || has_ids);
}

/// Returns N of "# block_tokens=N ...", and 0 for another comment.
StatusOr<uint32_t> block_tokens_of_comment(std::string_view line) {
  const size_t at = line.find(kHeaderField);
  if (at == line.npos) return 0U;
  line = without_blanks(line.substr(at + kHeaderField.size()));
  if (!line.starts_with('=') && !line.starts_with(':')) return 0U;
  line = without_blanks(line.substr(1));
  return parse_block_tokens(kHeaderField, line.substr(0, line.find_first_of(" \t\",;")));
}

/// Whether the cells are names of columns. kInvalidArgument: they name other columns.
StatusOr<bool> names_columns(const std::vector<std::string_view>& cells) {
  if (cells.size() < kColumns || cells[kColumns - 2].empty()) return false;
  for (size_t i = 0; i < kColumns; ++i) {
    if (lower_case(cells[i]).find(kColumnWords[i]) != std::string::npos) continue;
    const auto is_turn = [](std::string_view cell) { return lower_case(cell) == "turn"; };
    if (std::none_of(cells.begin(), cells.end(), is_turn)) return false;
    return bad_field("the name of column " + std::to_string(i + 1), cells[i],
                     "want the columns " + std::string(kColumnNames));
  }
  return true;
}

/// Whether `text` has the form of 1,234 or 12,345,678 with this mark between the thousands.
bool is_grouped(std::string_view text, std::string_view mark) {
  const size_t first = text.find(mark);
  if (first == 0 || first > 3 || text.starts_with('0')) return false;
  for (text.remove_prefix(first); !text.empty(); text.remove_prefix(mark.size() + 3)) {
    if (!text.starts_with(mark) || text.size() < mark.size() + 3) return false;
  }
  return true;
}

/// `text` without the marks between its thousands, if it has them.
std::string ungrouped(std::string_view text, bool decimal_comma) {
  const std::array<std::string_view, 5> marks = {decimal_comma ? "." : ",", " ", "'", "\xC2\xA0",
                                                 "\xE2\x80\xAF"};
  std::string plain(text);
  for (const std::string_view mark : marks) {
    if (text.size() > 40 || !is_grouped(text, mark)) continue;
    for (size_t at = 0; (at = plain.find(mark, at)) != plain.npos;) plain.erase(at, mark.size());
  }
  return plain;
}

Status parse_run(std::string_view field, std::string_view run, TraceRecord* record) {
  const size_t dash = run.find('-', 1);
  if (dash == run.npos) {
    if (const std::optional<uint64_t> id = parse_block_id(run)) return record->add_blocks(*id, *id);
    return bad_field(field, run, "want N or N-M, in decimal or hexadecimal");
  }
  const std::string_view end = without_blanks(run.substr(dash + 1));
  const std::optional<uint64_t> first = parse_numeric_id(without_blanks(run.substr(0, dash)));
  const std::optional<uint64_t> last = parse_numeric_id(end);
  if (!first || !last) return bad_field(field, run, "want N-M, in decimal or after 0x");
  const bool backwards =
      run.starts_with('-') == end.starts_with('-') ? *last < *first : end.starts_with('-');
  if (backwards) return bad_field(field, run, "the run goes backwards");
  const Status added = record->add_blocks(*first, *last);
  return added.ok() ? added : bad_field(field, run, added.message());
}

/// A turn or a session. An empty cell means none.
StatusOr<int64_t> parse_tag(std::string_view field, std::string_view cell) {
  if (cell.empty()) return int64_t{-1};
  const std::optional<uint64_t> value = parse_numeric_id(cell);
  if (!value || (*value > INT64_MAX && !cell.starts_with('-'))) {
    return bad_field(field, cell, "want a whole number below 2^63, or -1 for none");
  }
  return static_cast<int64_t>(*value);
}
}  // namespace

Status parse_block_runs(std::string_view field, std::string_view text, TraceRecord* record) {
  for (std::string_view runs = text; !runs.empty();) {
    const size_t comma = runs.find(',');
    TERRACE_RETURN_IF_ERROR(parse_run(field, without_blanks(runs.substr(0, comma)), record));
    if (comma == runs.npos) break;
    runs.remove_prefix(comma + 1);
    if (runs.empty()) return bad_field(field, text, "ends with a comma");
  }
  return ok_status();
}

const char* name_of(TraceFormat format) {
  switch (format) {
    case TraceFormat::mooncake_jsonl:
      return "mooncake";
    case TraceFormat::qwen_jsonl:
      return "qwen";
    case TraceFormat::kvt:
      return "kvt";
    case TraceFormat::weka:
      return "weka";
  }
  return "unknown";
}

StatusOr<KvtParser::Line> KvtParser::parse(std::string_view line, TraceRecord* record) {
  const size_t first = line.find_first_not_of(" \t\",;");
  if (first == line.npos) return Line::nothing;
  if (is_comment(line.substr(first))) {
    TERRACE_ASSIGN_OR_RETURN(record->block_tokens, block_tokens_of_comment(line));
    return record->block_tokens == 0 ? Line::nothing : Line::header;
  }
  const std::vector<std::string_view> cells = cells_of(line, separator_of(line));
  if (!is_row(cells)) {
    TERRACE_ASSIGN_OR_RETURN(const bool names, names_columns(cells));
    return names ? Line::nothing : Line::text;
  }
  TERRACE_RETURN_IF_ERROR(parse_row(cells, record));
  return Line::request;
}

Status KvtParser::parse_row(const std::vector<std::string_view>& cells, TraceRecord* record) {
  if (cells.size() != kColumns) {
    return error(StatusCode::kInvalidArgument, "the line has " + std::to_string(cells.size()) +
                                                   " columns; want " + std::string(kColumnNames));
  }
  TraceRequest& request = record->request;
  TERRACE_ASSIGN_OR_RETURN(record->time, time_of(cells[0]));
  const uint64_t category =
      cells[1].empty() ? 0 : parse_whole_number(cells[1]).value_or(UINT64_MAX);
  if (category > UINT32_MAX) return bad_field("category", cells[1], "want 0 to 2^32 - 1");
  request.category = static_cast<uint32_t>(category);
  TERRACE_ASSIGN_OR_RETURN(request.turn, parse_tag("turn", cells[2]));
  TERRACE_ASSIGN_OR_RETURN(request.session, parse_tag("session", cells[3]));
  TERRACE_ASSIGN_OR_RETURN(request.input_tokens, tokens_of("input_tokens", cells[4]));
  TERRACE_ASSIGN_OR_RETURN(request.output_tokens, tokens_of("output_tokens", cells[5]));
  return parse_block_runs("block_ids", cells[6], record);
}

StatusOr<StatedTime> KvtParser::time_of(std::string_view cell) {
  if (cell.find(':') != cell.npos) return parse_stated_time("time_s", cell);
  const size_t mark = cell.find_last_of(".,");
  if (mark == cell.npos) return parse_stated_time("time_s", ungrouped(cell, decimal_comma_));
  const bool comma = cell[mark] == ',';
  if (comma != decimal_comma_ && is_grouped(cell, cell.substr(mark, 1))) {
    return bad_field("time_s", cell,
                     "its mark may stand before decimals or between thousands: save the file with "
                     "a decimal point and without marks between thousands");
  }
  std::string plain = ungrouped(cell.substr(0, mark), comma) + ".";
  plain += cell.substr(mark + 1);
  decimal_comma_ = comma;
  return parse_stated_time("time_s", plain);
}

StatusOr<uint64_t> KvtParser::tokens_of(std::string_view field, std::string_view cell) const {
  if (cell.empty()) return uint64_t{0};
  const std::optional<uint64_t> tokens = parse_whole_number(ungrouped(cell, decimal_comma_));
  if (!tokens) return bad_field(field, cell, "want a whole number from 0");
  return *tokens;
}

std::string to_kvt_line(const TraceRequest& request) {
  const int64_t ms = std::chrono::duration_cast<milliseconds>(request.time).count();
  std::array<char, 160> head{};
  std::snprintf(head.data(), head.size(), "%" PRId64 ".%03" PRId64 "\t%u\t%" PRId64 "\t%" PRId64,
                ms / 1000, ms % 1000, request.category, request.turn, request.session);
  std::string line = head.data();
  line += '\t' + std::to_string(request.input_tokens) + '\t' +
          std::to_string(request.output_tokens) + '\t';
  const std::vector<uint64_t>& ids = request.block_ids;
  for (size_t i = 0; i < ids.size();) {
    size_t end = i + 1;
    while (end < ids.size() && ids[end - 1] != UINT64_MAX && ids[end] == ids[end - 1] + 1) ++end;
    if (i != 0) line += ',';
    line += std::to_string(ids[i]);
    if (end > i + 1) line += '-' + std::to_string(ids[end - 1]);
    i = end;
  }
  return line;
}

std::string to_mooncake_line(const TraceRequest& request) {
  const int64_t ms = std::chrono::duration_cast<milliseconds>(request.time).count();
  std::string line = "{\"timestamp\": " + std::to_string(ms) +
                     ", \"input_length\": " + std::to_string(request.input_tokens) +
                     ", \"output_length\": " + std::to_string(request.output_tokens) +
                     ", \"hash_ids\": [";
  for (size_t i = 0; i < request.block_ids.size(); ++i) {
    line += (i == 0 ? "" : ", ") + std::to_string(request.block_ids[i]);
  }
  return line + "]}";
}
}  // namespace terrace
