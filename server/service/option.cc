#include "server/service/option.h"

#include <algorithm>
#include <array>
#include <cstdio>

#include "base/text/ascii.h"
#include "base/text/printable.h"
#include "base/text/utf8.h"

namespace terrace {

Status bad_value(const std::string& name, const std::string& text, const std::string& wanted) {
  return error(StatusCode::kInvalidArgument, name + "=\"" + text + "\": " + wanted);
}

StatusOr<uint64_t> parse_count(const std::string& name, const std::string& text) {
  StatusOr<uint64_t> value = parse_size(text);
  const bool plain = !text.empty() && text.find_first_not_of("0123456789") == std::string::npos;
  if (value.ok() && (plain || text.ends_with("iB"))) return value;
  return bad_value(name, text, "want a whole number");
}

std::string quoted_toml(const std::string& text) {
  std::string out = "\"";
  for (std::string_view rest = text; !rest.empty();) {
    const Utf8Character next = first_character(rest);
    const std::string_view bytes = rest.substr(0, std::max<size_t>(1, next.bytes));
    rest.remove_prefix(bytes.size());
    if (bytes == "\"" || bytes == "\\") {
      out += '\\';
      out += bytes;
    } else if (printable(bytes) == bytes) {
      out += bytes;
    } else {  // no character at all becomes the one that stands for it
      std::array<char, 11> code{};
      std::snprintf(code.data(), code.size(), "\\U%08x", next.bytes == 0 ? 0xfffdu : next.code);
      out += code.data();
    }
  }
  return out + '"';
}

std::vector<std::string> split_list(const std::string& text) {
  std::vector<std::string> parts;
  for (size_t begin = 0; begin <= text.size();) {
    const size_t end = std::min(text.find(',', begin), text.size());
    const size_t first = text.find_first_not_of(' ', begin);
    const size_t last = text.find_last_not_of(' ', end - 1);
    if (first < end && end > begin) parts.push_back(text.substr(first, last + 1 - first));
    begin = end + 1;
  }
  return parts;
}

bool is_sha256(const std::string& text) {
  return text.size() == 64 && text.find_first_not_of("0123456789abcdef") == std::string::npos;
}

Option bytes(const std::string& name, const std::string& help, uint64_t* target, uint64_t unit) {
  const auto set = [name, target, unit](const std::string& text) -> Status {
    const StatusOr<uint64_t> value = parse_size(text, unit);
    if (!value.ok()) return error(value.status().code(), name + "=" + value.status().message());
    *target = *value;
    return ok_status();
  };
  return {name, help, set, [target] { return std::to_string(*target); }};
}

Option hours(const std::string& name, const std::string& help, uint32_t* target) {
  const auto set = [name, target](const std::string& text) -> Status {
    const StatusOr<uint64_t> value = parse_duration(text, std::chrono::hours(1));
    if (!value.ok()) return error(value.status().code(), name + "=" + value.status().message());
    if (*value > std::numeric_limits<uint32_t>::max()) return bad_value(name, text, "too long");
    *target = static_cast<uint32_t>(*value);
    return ok_status();
  };
  return {name, help, set, [target] { return std::to_string(*target); }};
}

Option text(const std::string& name, const std::string& help, std::string* target) {
  const auto set = [target](const std::string& value) {
    *target = value;
    return ok_status();
  };
  return {name, help, set, [target] { return quoted_toml(*target); }};
}

Option boolean(const std::string& name, const std::string& help, bool* target) {
  const auto set = [name, target](const std::string& value) -> Status {
    const std::string lower = lower_case(value);
    if (lower != "true" && lower != "false") return bad_value(name, value, "true or false");
    *target = lower == "true";
    return ok_status();
  };
  return {name, help, set, [target] { return *target ? "true" : "false"; }, true};
}
}  // namespace terrace
