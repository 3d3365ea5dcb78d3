#include "tools/trace/line_reader.h"

#include <algorithm>

#include "base/text/text_decoder.h"

namespace terrace {
namespace {
constexpr size_t kFillBytes = 64 * 1024;

/// Finds the end of a JSON value.
class JsonValueEnd {
 public:
  enum class Place : uint8_t { inside, last, after };
  /// Where `c`, the value's next character, stands: inside the value, as its last one, or after it.
  Place see(char c) {
    if (in_string_) {
      if (c == '"' && !escaped_) in_string_ = false;
      escaped_ = c == '\\' && !escaped_;
      return Place::inside;
    }
    if (c == '"') in_string_ = true;
    if (c == '{' || c == '[') ++depth_;
    if (depth_ == 0) return c == ',' || c == ']' || c == '\n' ? Place::after : Place::inside;
    if (c == '}' || c == ']') --depth_;
    return depth_ == 0 ? Place::last : Place::inside;
  }

 private:
  size_t depth_ = 0;
  bool in_string_ = false;
  bool escaped_ = false;
};
}  // namespace

Status LineReader::fill() {
  buffer_.erase(0, begin_);
  searched_ -= begin_;
  begin_ = 0;
  const size_t have = buffer_.size();
  buffer_.resize(have + kFillBytes);
  StatusOr<size_t> n = source_->read({buffer_.data() + have, kFillBytes});
  buffer_.resize(have + (n.ok() ? *n : 0));
  if (!n.ok()) return std::move(n).status();
  ended_ = *n == 0;
  if (!after_cr_ && buffer_.find('\r', have) == std::string::npos) return ok_status();
  size_t kept = have;  // every kind of line end becomes LF
  for (size_t at = have; at < buffer_.size(); ++at) {
    const char c = buffer_[at];
    if (c != '\n' || !after_cr_) buffer_[kept++] = c == '\r' ? '\n' : c;
    after_cr_ = c == '\r';
  }
  buffer_.resize(kept);
  return ok_status();
}

Status LineReader::check(std::string_view found) const {
  if (found.size() <= line_bytes_max_) return check_text(found);
  return error(StatusCode::kInvalidArgument,
               "a line or request has more than " + std::to_string(line_bytes_max_) + " bytes");
}

StatusOr<bool> LineReader::next(std::string_view* line) {
  for (;;) {
    const size_t end = buffer_.find('\n', searched_);
    const size_t length = (end == std::string::npos ? buffer_.size() : end) - begin_;
    const std::string_view found = std::string_view(buffer_).substr(begin_, length);
    const bool whole = end != std::string::npos || ended_;
    if (whole && end == std::string::npos && length == 0) return false;
    if (whole || length > line_bytes_max_) {
      line_number_ = next_line_;
      TERRACE_RETURN_IF_ERROR(check(found));
    }
    if (!whole) {
      searched_ = buffer_.size();
      TERRACE_RETURN_IF_ERROR(fill());
      continue;
    }
    *line = found;
    begin_ = std::min(buffer_.size(), begin_ + length + 1);
    searched_ = begin_;
    ++next_line_;
    return true;
  }
}

/// Moves to the next character that is no space and no line end, and returns it; 0 at the end.
StatusOr<char> LineReader::skip_blanks() {
  for (;; ++begin_) {
    searched_ = begin_;
    while (begin_ == buffer_.size() && !ended_) TERRACE_RETURN_IF_ERROR(fill());
    if (begin_ == buffer_.size()) return '\0';
    const char c = buffer_[begin_];
    if (c != ' ' && c != '\t' && c != '\n') return c;
    if (c == '\n') ++next_line_;
  }
}

StatusOr<std::string_view> LineReader::peek() {
  while (buffer_.size() - begin_ < kFillBytes && !ended_) TERRACE_RETURN_IF_ERROR(fill());
  return std::string_view(buffer_).substr(begin_, kFillBytes);
}

StatusOr<bool> LineReader::has_values() {
  TERRACE_ASSIGN_OR_RETURN(const char first, skip_blanks());
  if (first != '{') return first == '[';
  constexpr size_t kBraceAndLineEnd = 2;
  while (buffer_.size() - begin_ < kBraceAndLineEnd && !ended_) TERRACE_RETURN_IF_ERROR(fill());
  const std::string_view rest = std::string_view(buffer_).substr(begin_ + 1);
  return rest.starts_with('\n');
}

StatusOr<bool> LineReader::next_value(std::string_view* value) {
  TERRACE_ASSIGN_OR_RETURN(char next, skip_blanks());
  for (;;) {
    if (next == (in_array_ ? ',' : '[')) {
      in_array_ = true;
      ++begin_;
      TERRACE_ASSIGN_OR_RETURN(next, skip_blanks());
    }
    line_number_ = next_line_;
    if (next != ']' || !in_array_) break;
    in_array_ = false;
    ++begin_;
    TERRACE_ASSIGN_OR_RETURN(next, skip_blanks());
    line_number_ = next_line_;
    if (next != '\0' && next != '[') {
      return error(StatusCode::kInvalidArgument, "there is text after the array");
    }
  }
  if (next == '\0' && in_array_) {
    return error(StatusCode::kInvalidArgument, "the array has no end: the file is cut short");
  }
  if (next == '\0') return false;
  JsonValueEnd end;
  size_t length = 0;
  for (auto place = JsonValueEnd::Place::inside; place == JsonValueEnd::Place::inside;) {
    if (begin_ + length == buffer_.size()) {
      if (length > line_bytes_max_) return check(std::string_view(buffer_).substr(begin_));
      if (!ended_) TERRACE_RETURN_IF_ERROR(fill());
      if (begin_ + length == buffer_.size() && ended_) break;
      continue;
    }
    const char c = buffer_[begin_ + length];
    place = end.see(c);
    if (place != JsonValueEnd::Place::after) ++length;
    if (place != JsonValueEnd::Place::after && c == '\n') ++next_line_;
  }
  if (length == 0) return error(StatusCode::kInvalidArgument, "want a JSON object");
  *value = std::string_view(buffer_).substr(begin_, length);
  begin_ += length;
  searched_ = begin_;
  TERRACE_RETURN_IF_ERROR(check(*value));
  return true;
}
}  // namespace terrace
