// Reads the records of a trace in the order of the file. It detects the format from the content,
// never from the file name. Thread-confined.
#pragma once
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "tools/trace/line_reader.h"
#include "tools/trace/session_format.h"
#include "tools/trace/trace_format.h"

namespace terrace {

class RecordReader {
 public:
  /// `text`: UTF-8. `name`: of the file, for messages.
  RecordReader(std::unique_ptr<ByteSource> text, std::string name, const TraceReading& reading);
  /// Reads the sessions in the JSON files of a folder, in the order of their names.
  /// kInvalidArgument: the folder has no such file. Other errors are those of the system.
  static StatusOr<RecordReader> of_folder(const std::string& path, const TraceReading& reading);

  /// Reads the next record; false at the end. Errors begin with "file:line: ".
  StatusOr<bool> next(TraceRecord* record);
  /// kInvalidArgument with the message "file:line: what".
  Status refuse(const TraceRecord& record, const std::string& what) const;

  const std::string& name() const { return name_; }
  bool is_json() const { return syntax_ == Syntax::json; }
  bool has_sessions() const { return syntax_ == Syntax::sessions; }
  /// The one size that the file has stated so far, or that was given; 0: none.
  uint32_t block_tokens() const { return block_tokens_; }
  /// Sets block_tokens() of a file that has stated none. A later line must not state another.
  void assume_block_tokens(uint32_t tokens);

 private:
  enum class Syntax : uint8_t { unknown, table, json, sessions };
  StatusOr<bool> read(TraceRecord* record);
  Status open_next_file();
  StatusOr<bool> next_text(std::string_view* text);
  StatusOr<bool> parse(std::string_view text, TraceRecord* record);
  Status parse_session(std::string_view text);
  Status state_block_tokens(uint32_t tokens);
  std::string place(size_t file, uint64_t line, uint64_t number) const;

  LineReader lines_;
  std::string name_;
  std::vector<std::string> files_;  // empty unless `name_` is a folder
  size_t files_opened_ = 0;
  KvtParser table_;
  SessionParser sessions_;
  TraceRecords session_rest_;  // the requests of the last session that next() has not returned
  uint64_t sessions_in_file_ = 0;
  Syntax syntax_ = Syntax::unknown;  // known from the first request on
  bool has_values_ = false;          // the requests are not one per line, but JSON values
  uint32_t block_tokens_ = 0;
  std::string block_tokens_source_;  // for messages
  bool after_header_ = false;        // no request has followed the last header yet
  uint64_t records_ = 0;
  uint64_t titles_ = 0;  // lines of text that were skipped since the last request
};
}  // namespace terrace
