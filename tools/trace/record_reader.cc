#include "tools/trace/record_reader.h"

#include <utility>

namespace terrace {
namespace {
constexpr uint64_t kTitlesMax = 32;
constexpr std::string_view kByteOrderMark = "\xEF\xBB\xBF";

Status not_a_trace() {
  return error(StatusCode::kInvalidArgument,
               "not a trace: want JSON lines with timestamp and hash_ids, or .kvt (a line "
               "\"# block_tokens=N\", then seven columns)");
}
}  // namespace

RecordReader::RecordReader(std::unique_ptr<ByteSource> text, std::string name,
                           uint32_t block_tokens)
    : lines_(std::move(text), kTraceLineBytesMax),
      name_(std::move(name)),
      block_tokens_(block_tokens),
      block_tokens_source_("--block-tokens") {}

std::string RecordReader::place(uint64_t line, uint64_t number) const {
  // A whole array often stands in one line.
  const std::string request = has_values_ ? "request " + std::to_string(number) + ": " : "";
  return name_ + ":" + std::to_string(line) + ": " + request;
}

Status RecordReader::refuse(const TraceRecord& record, const std::string& what) const {
  return error(StatusCode::kInvalidArgument, place(record.line, record.number) + what);
}

StatusOr<bool> RecordReader::next(TraceRecord* record) {
  const StatusOr<bool> more = read(record);
  if (!more.ok()) {
    return error(more.status().code(),
                 place(lines_.line_number(), records_ + 1) + more.status().message());
  }
  if (!*more) return false;
  record->line = lines_.line_number();
  record->number = ++records_;
  record->follows_header = std::exchange(after_header_, false);
  titles_ = 0;
  return true;
}

StatusOr<bool> RecordReader::read(TraceRecord* record) {
  for (std::string_view text;;) {
    TERRACE_ASSIGN_OR_RETURN(const bool more, next_text(&text));
    if (!more) break;
    *record = {};
    TERRACE_ASSIGN_OR_RETURN(const bool is_request, parse(text, record));
    if (record->block_tokens != 0) {
      TERRACE_RETURN_IF_ERROR(state_block_tokens(record->block_tokens));
    }
    if (is_request) return true;
  }
  if (records_ > 0 || (after_header_ && titles_ == 0)) return false;
  return titles_ > 0 ? not_a_trace() : error(StatusCode::kInvalidArgument, "the trace is empty");
}

StatusOr<bool> RecordReader::next_text(std::string_view* text) {
  if (syntax_ == Syntax::unknown && !after_header_) {
    TERRACE_ASSIGN_OR_RETURN(has_values_, lines_.has_values());
  }
  return has_values_ ? lines_.next_value(text) : lines_.next(text);
}

/// Returns whether `text` is a request.
StatusOr<bool> RecordReader::parse(std::string_view text, TraceRecord* record) {
  // Each of several joined files may have the mark.
  if (text.starts_with(kByteOrderMark)) text.remove_prefix(kByteOrderMark.size());
  const std::string_view bare = without_blanks(text);
  if (bare.empty() || bare.starts_with("//") || bare.starts_with("```")) return false;
  Syntax syntax = Syntax::json;
  if (has_values_ || bare.starts_with('{') || (is_json() && !bare.starts_with('#'))) {
    if (bare.ends_with(',')) text = bare.substr(0, bare.size() - 1);  // lines cut out of an array
    TERRACE_RETURN_IF_ERROR(parse_json_record(text, record));
  } else {
    TERRACE_ASSIGN_OR_RETURN(const KvtParser::Line line, table_.parse(text, record));
    if (line == KvtParser::Line::header) after_header_ = true;
    if (line == KvtParser::Line::text && records_ > 0 && !after_header_) {
      return bad_field("the line", bare, "want a request of seven columns, or # before a comment");
    }
    if (line == KvtParser::Line::text && ++titles_ > kTitlesMax) return not_a_trace();
    if (line != KvtParser::Line::request) return false;
    syntax = Syntax::table;
  }
  if (syntax_ != Syntax::unknown && syntax_ != syntax) {
    return error(StatusCode::kInvalidArgument,
                 "the file mixes .kvt and JSON: `terrace trace convert` each part to one format");
  }
  syntax_ = syntax;
  return true;
}

Status RecordReader::state_block_tokens(uint32_t tokens) {
  if (block_tokens_ == 0) {
    block_tokens_ = tokens;
    block_tokens_source_ = "line " + std::to_string(lines_.line_number());
  }
  if (tokens == block_tokens_) return ok_status();
  return error(StatusCode::kInvalidArgument,
               "blocks have " + std::to_string(tokens) + " tokens here, but " +
                   std::to_string(block_tokens_) + " by " + block_tokens_source_ +
                   "; a trace has one block size: keep each size in a file of its own");
}

void RecordReader::assume_block_tokens(uint32_t tokens) {
  block_tokens_ = tokens;
  block_tokens_source_ = "the format of the lines before";
}
}  // namespace terrace
