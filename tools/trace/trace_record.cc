#include "tools/trace/trace_record.h"

#include <charconv>
#include <chrono>

#include "base/digest.h"
#include "base/text/ascii.h"
#include "base/text/printable.h"

namespace terrace {
namespace {
constexpr std::string_view kDecimalDigits = "0123456789";

/// Reads a date from left to right.
class DateText {
 public:
  explicit DateText(std::string_view text) : rest_(text) {}

  std::optional<long double> unix_seconds() {
    const std::chrono::year year(number(4, 9999));
    const std::chrono::month month(static_cast<unsigned>(number_after("-/", 12)));
    const std::chrono::day day(static_cast<unsigned>(number_after("-/", 31)));
    int64_t whole = number_after("T ", 23) * 3600;
    whole += number_after(":", 59) * 60;
    whole += number_after(":", 60);
    const long double part = fraction();
    whole -= zone_seconds();
    const std::chrono::year_month_day date(year, month, day);
    if (!ok_ || !rest_.empty() || !date.ok()) return std::nullopt;
    whole += int64_t{std::chrono::sys_days(date).time_since_epoch().count()} * 86'400;
    return static_cast<long double>(whole) + part;
  }

 private:
  bool skip(std::string_view one_of) {
    if (rest_.empty() || one_of.find(rest_.front()) == std::string_view::npos) return false;
    rest_.remove_prefix(1);
    return true;
  }
  int number(int digits, int max) {
    int value = 0;
    for (int i = 0; i < digits; ++i) {
      const char digit = rest_.empty() ? '0' : rest_.front();
      ok_ = ok_ && skip(kDecimalDigits);
      value = 10 * value + (ok_ ? digit - '0' : 0);
    }
    ok_ = ok_ && value <= max;
    return value;
  }
  int number_after(std::string_view one_of, int max) {
    ok_ = ok_ && skip(one_of);
    return number(2, max);
  }
  long double fraction() {
    if (!skip(".,")) return 0;
    long double sum = 0;
    long double place = 1;
    while (!rest_.empty() && kDecimalDigits.find(rest_.front()) != std::string_view::npos) {
      place /= 10;
      sum += place * number(1, 9);
      if (!ok_) break;
    }
    return sum;
  }
  int zone_seconds() {
    skip(" ");
    if (rest_ == "Z" || rest_ == "UTC") rest_ = {};
    const int sign = rest_.starts_with('-') ? -1 : 1;
    if (!skip("+-")) return 0;
    const int hours = number(2, 23);
    skip(":");
    return sign * 60 * (60 * hours + (rest_.empty() ? 0 : number(2, 59)));
  }

  std::string_view rest_;
  bool ok_ = true;
};

bool has_hex_prefix(std::string_view text) {
  return text.starts_with("0x") || text.starts_with("0X");
}
}  // namespace

Status TraceRecord::add_blocks(uint64_t first, uint64_t last) {
  if (last - first >= kTraceIdsPerRequestMax - blocks) {
    return error(StatusCode::kInvalidArgument,
                 "a request has at most " + std::to_string(kTraceIdsPerRequestMax) + " blocks");
  }
  if (runs.empty() || runs.back().first + runs.back().count != first) runs.push_back({first, 0});
  runs.back().count += last - first + 1;
  blocks += last - first + 1;
  return ok_status();
}

Status bad_field(std::string_view field, std::string_view text, const std::string& want) {
  return error(StatusCode::kInvalidArgument,
               std::string(field) + " is \"" + printable(text.substr(0, 40)) + "\"; " + want);
}

std::string_view without_blanks(std::string_view text) {
  while (text.starts_with(' ') || text.starts_with('\t')) text.remove_prefix(1);
  while (text.ends_with(' ') || text.ends_with('\t')) text.remove_suffix(1);
  return text;
}

StatusOr<StatedTime> parse_stated_time(std::string_view field, std::string_view text) {
  long double value = 0;
  const auto [end, problem] = std::from_chars(text.data(), text.data() + text.size(), value);
  if (problem == std::errc() && end == text.data() + text.size() && value >= 0 && value < 9e18L) {
    return StatedTime{value, false};
  }
  const std::optional<long double> date = DateText(text).unix_seconds();
  if (date && *date >= 0) return StatedTime{*date, true};
  return bad_field(field, text, "want a number from 0, or a date such as 2024-05-03T10:20:30Z");
}

std::optional<uint64_t> parse_whole_number(std::string_view text) {
  uint64_t value = 0;
  const auto [end, problem] = std::from_chars(text.data(), text.data() + text.size(), value);
  text.remove_prefix(static_cast<size_t>(end - text.data()));
  const bool zeros = text.starts_with('.') && text.find_first_not_of('0', 1) == text.npos;
  if (problem != std::errc() || !(text.empty() || zeros)) return std::nullopt;
  return value;
}

std::optional<uint64_t> parse_numeric_id(std::string_view text) {
  const bool negative = text.starts_with('-');
  if (negative) text.remove_prefix(1);
  std::optional<uint64_t> value = parse_whole_number(text);
  if (has_hex_prefix(text)) {
    uint64_t hex = 0;
    const auto [end, problem] =
        std::from_chars(text.data() + 2, text.data() + text.size(), hex, 16);
    if (problem == std::errc() && end == text.data() + text.size()) value = hex;
  }
  if (!value || !negative) return value;
  if (*value > uint64_t{1} << 63) return std::nullopt;
  return 0 - *value;
}

std::optional<uint64_t> parse_block_id(std::string_view text) {
  if (const std::optional<uint64_t> number = parse_numeric_id(text)) return number;
  const size_t sign = text.starts_with('-') ? 1 : 0;
  if (has_hex_prefix(text)) text.remove_prefix(2);
  const std::string digits = lower_case(text);
  if (digits.size() <= sign || digits.find_first_not_of("0123456789abcdef", sign) != digits.npos) {
    return std::nullopt;
  }
  return id_of_text(digits);
}

uint64_t id_of_text(std::string_view text) {
  const iovec piece{const_cast<char*>(text.data()), text.size()};
  return ChunkKeyHash()(sha256_of({&piece, 1}));
}

StatusOr<uint32_t> parse_block_tokens(std::string_view field, std::string_view text) {
  const uint64_t tokens = parse_whole_number(text).value_or(0);
  if (tokens == 0 || tokens > kTraceBlockTokensMax) {
    return bad_field(field, text, "want 1 to " + std::to_string(kTraceBlockTokensMax));
  }
  return static_cast<uint32_t>(tokens);
}
}  // namespace terrace
