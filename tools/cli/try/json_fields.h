// Reads the JSON of another program's answers. Pure.
#pragma once
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

namespace terrace {

/// The strings, numbers and booleans of a JSON text, by their paths such as "/data/0/id". A text
/// that is not JSON has none.
class JsonFields {
 public:
  explicit JsonFields(std::string_view json);
  bool has(const std::string& path) const { return values_.contains(path); }
  /// Empty if the field is missing or null.
  std::string text(const std::string& path) const;
  /// count_in() of the field.
  int64_t count(const std::string& path) const;

 private:
  std::map<std::string, std::string> values_;
};

/// The number at the start of `text`, such as "64" or "1.2e+06". 0 unless it is in [0, 1e15].
int64_t count_in(const std::string& text);
}  // namespace terrace
