#include "tools/trace/record_reader.h"

#include <algorithm>
#include <filesystem>
#include <system_error>
#include <utility>

#include "base/text/ascii.h"

namespace terrace {
namespace {
constexpr uint64_t kTitlesMax = 32;
constexpr std::string_view kByteOrderMark = "\xEF\xBB\xBF";

Status not_a_trace() {
  return error(StatusCode::kInvalidArgument,
               "not a trace: want JSON lines with timestamp and hash_ids, sessions with requests, "
               "or .kvt (a line "
               "\"# block_tokens=N\", then seven columns)");
}

bool names_json(const std::filesystem::path& path) {
  std::filesystem::path name = lower_case(path.filename().string());
  if (name.string().starts_with('.')) return false;  // such as the "._" files of macOS
  if (name.extension() == ".gz" || name.extension() == ".zst") name = name.stem();
  return name.extension() == ".json" || name.extension() == ".jsonl" ||
         name.extension() == ".ndjson";
}
}  // namespace

RecordReader::RecordReader(std::unique_ptr<ByteSource> text, std::string name,
                           const TraceReading& reading)
    : lines_(std::move(text), kTraceLineBytesMax),
      name_(std::move(name)),
      sessions_(reading),
      block_tokens_(reading.block_tokens),
      block_tokens_source_("--block-tokens") {}

StatusOr<RecordReader> RecordReader::of_folder(const std::string& path,
                                               const TraceReading& reading) {
  RecordReader reader(make_memory_source({}), path, reading);
  std::error_code problem;
  for (std::filesystem::directory_iterator it(path, problem), end; it != end;
       it.increment(problem)) {
    if (names_json(it->path())) reader.files_.push_back(it->path().string());
  }
  if (problem) return errno_status(problem.value(), "list " + path);
  if (reader.files_.empty()) {
    return error(StatusCode::kInvalidArgument,
                 path +
                     ": the folder has no .json or .jsonl file: give a file, or the folder that "
                     "directly contains the sessions");
  }
  std::sort(reader.files_.begin(), reader.files_.end());
  reader.syntax_ = Syntax::sessions;
  reader.has_values_ = true;
  return reader;
}

Status RecordReader::open_next_file() {
  sessions_in_file_ = 0;
  lines_ = LineReader(make_memory_source({}), 0);  // an error names no line of the file before
  TERRACE_ASSIGN_OR_RETURN(auto file, open_file_source(files_[files_opened_++]));
  TERRACE_ASSIGN_OR_RETURN(auto plain, decompress(std::move(file)));
  lines_ = LineReader(decode_text(std::move(plain)), kTraceSessionBytesMax);
  return ok_status();
}

std::string RecordReader::place(size_t file, uint64_t line, uint64_t number) const {
  // A whole array often stands in one line.
  const char* const unit = has_sessions() ? "session " : "request ";
  const std::string value = has_values_ ? unit + std::to_string(number) + ": " : "";
  return (file == 0 ? name_ : files_[file - 1]) + ":" + std::to_string(line) + ": " + value;
}

Status RecordReader::refuse(const TraceRecord& record, const std::string& what) const {
  return error(StatusCode::kInvalidArgument, place(record.file, record.line, record.number) + what);
}

StatusOr<bool> RecordReader::next(TraceRecord* record) {
  const StatusOr<bool> more = read(record);
  if (!more.ok()) {
    const uint64_t done = has_sessions() ? sessions_in_file_ : records_;
    return error(more.status().code(),
                 place(files_opened_, lines_.line_number(), done + 1) + more.status().message());
  }
  if (!*more) return false;
  record->line = lines_.line_number();
  ++records_;
  record->number = has_sessions() ? sessions_in_file_ : records_;
  record->file = files_opened_;
  record->follows_header = std::exchange(after_header_, false);
  titles_ = 0;
  return true;
}

StatusOr<bool> RecordReader::read(TraceRecord* record) {
  for (std::string_view text;;) {
    if (!session_rest_.empty()) {
      *record = std::move(session_rest_.front());
      session_rest_.pop_front();
      return true;
    }
    TERRACE_ASSIGN_OR_RETURN(const bool more, next_text(&text));
    if (!more && files_opened_ > 0 && sessions_in_file_ == 0) {
      return error(StatusCode::kInvalidArgument, "the file is empty: remove it from the folder");
    }
    if (!more && files_opened_ == files_.size()) break;
    if (!more) {
      TERRACE_RETURN_IF_ERROR(open_next_file());
      continue;
    }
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
    TERRACE_ASSIGN_OR_RETURN(const std::string_view head, lines_.peek());
    if (begins_session(head)) {
      syntax_ = Syntax::sessions;
      has_values_ = true;
      lines_.set_line_bytes_max(kTraceSessionBytesMax);
    }
  }
  return has_values_ ? lines_.next_value(text) : lines_.next(text);
}

/// Returns whether `text` is a request.
StatusOr<bool> RecordReader::parse(std::string_view text, TraceRecord* record) {
  // Each of several joined files may have the mark.
  if (text.starts_with(kByteOrderMark)) text.remove_prefix(kByteOrderMark.size());
  const std::string_view bare = without_blanks(text);
  if (bare.empty() || bare.starts_with("//") || bare.starts_with("```")) return false;
  if (has_sessions()) {
    if (!bare.starts_with('#')) TERRACE_RETURN_IF_ERROR(parse_session(text));
    return false;
  }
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

Status RecordReader::parse_session(std::string_view text) {
  TERRACE_RETURN_IF_ERROR(sessions_.parse(text, &session_rest_));
  if (!session_rest_.empty() && session_rest_.front().block_tokens != 0) {
    TERRACE_RETURN_IF_ERROR(state_block_tokens(session_rest_.front().block_tokens));
  }
  ++sessions_in_file_;
  return ok_status();
}

Status RecordReader::state_block_tokens(uint32_t tokens) {
  if (block_tokens_ == 0) {
    block_tokens_ = tokens;
    block_tokens_source_ = "line " + std::to_string(lines_.line_number());
    if (files_opened_ > 0) block_tokens_source_ += " of " + files_[files_opened_ - 1];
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
