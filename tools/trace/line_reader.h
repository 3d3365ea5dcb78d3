// Divides the text of a trace into lines, or into the values of a JSON document, with bounded
// memory.
#pragma once
#include <memory>
#include <string>
#include <string_view>

#include "tools/trace/byte_source.h"

namespace terrace {

/// Divides a text into lines or into JSON values of at most `line_bytes_max`. kInvalidArgument: one
/// is longer, or no UTF-8. Thread-confined.
class LineReader {
 public:
  LineReader(std::unique_ptr<ByteSource> source, size_t line_bytes_max)
      : source_(std::move(source)), line_bytes_max_(line_bytes_max) {}
  /// Sets `line` to the next line without its end (LF, CRLF or CR), valid until the next call.
  /// False at the end.
  StatusOr<bool> next(std::string_view* line);
  /// Sets `value` to the next value of JSON arrays, or of JSON values that stand one after the
  /// other. A value may have several lines. Else as next(). kInvalidArgument: the array has no end.
  StatusOr<bool> next_value(std::string_view* value);
  /// Whether the rest of the text is such JSON, and not one value a line: it begins with an array,
  /// or with an object whose first line has only its brace. Skips blank lines.
  StatusOr<bool> has_values();
  /// The next 64 KiB of the text, or its rest, without consuming them. Valid until the next call.
  StatusOr<std::string_view> peek();
  void set_line_bytes_max(size_t bytes) { line_bytes_max_ = bytes; }
  /// The number of the line, from 1, at which the last result of next() or next_value() begins.
  uint64_t line_number() const { return line_number_; }

 private:
  Status fill();
  StatusOr<char> skip_blanks();
  Status check(std::string_view found) const;
  std::unique_ptr<ByteSource> source_;
  size_t line_bytes_max_;
  std::string buffer_;
  size_t begin_ = 0;     // of the bytes that were not returned yet
  size_t searched_ = 0;  // next() found no line end before this position
  uint64_t line_number_ = 0;
  uint64_t next_line_ = 1;  // the number of the line at `begin_`
  bool in_array_ = false;   // next_value() is between '[' and ']'
  bool after_cr_ = false;   // the last byte from the source was CR
  bool ended_ = false;
};
}  // namespace terrace
