#include "tools/cli/objects/purge_names.h"

#include <algorithm>
#include <nlohmann/json.hpp>
#include <optional>
#include <set>
#include <utility>

namespace terrace {
namespace {

constexpr std::string_view kSeparators = "\t,;";

/// Nullopt: the text is not one name in quotes.
std::optional<std::string> unquoted_name(std::string_view text) {
  if (text.size() < 2 || text.front() != text.back() || (text[0] != '"' && text[0] != '\'')) {
    return std::nullopt;
  }
  std::string name;
  for (size_t i = 1; i + 1 < text.size(); ++i) {
    // CSV doubles a quote.
    if (text[i] == text[0] && (text[++i] != text[0] || i + 1 == text.size())) return std::nullopt;
    name += text[i];
  }
  return name;
}

/// Empty: the line has several columns. Empty columns at its end do not count.
std::vector<std::string> readings_of(std::string_view line) {
  const std::string_view cell =
      without_white_ends(line.substr(0, line.find_last_not_of(kSeparators) + 1));
  std::set<std::string> readings;
  if (const std::optional<std::string> name = unquoted_name(cell)) readings.insert(*name);
  if (cell.starts_with('"')) {
    const auto json = nlohmann::json::parse(cell, nullptr, false);
    if (json.is_string()) readings.insert(json.get<std::string>());
  }
  if (readings.empty() && cell.find_first_of(kSeparators) != std::string_view::npos) return {};
  readings.insert({std::string(line), std::string(cell)});
  readings.erase("");  // it would select everything
  return {readings.begin(), readings.end()};
}

/// Empty: the text is no list of strings in JSON.
std::vector<ListedName> names_in_json(std::string_view text) {
  if (!without_white_ends(text).starts_with('[')) return {};
  std::vector<ListedName> names;
  size_t number = 0;
  for (const auto& each : nlohmann::json::parse(text, nullptr, false)) {
    if (!each.is_string()) return {};
    ++number;
    if (auto name = each.get<std::string>(); !name.empty()) names.push_back({number, {name}});
  }
  return names;
}
}  // namespace

std::string_view without_white_ends(std::string_view text) {
  for (size_t before = 0; std::exchange(before, text.size()) != text.size();) {
    for (const std::string_view white : {" ", "\t", "\r", "\n", "\u00A0", "\uFEFF"}) {
      if (text.starts_with(white)) text.remove_prefix(white.size());
      if (text.ends_with(white)) text.remove_suffix(white.size());
    }
  }
  return text;
}

StatusOr<std::vector<ListedName>> parse_name_list(std::string_view text, const std::string& path) {
  std::vector<ListedName> names = names_in_json(text);
  if (!names.empty()) return names;
  std::set<std::string_view> seen;
  for (size_t number = 1; !text.empty(); ++number) {
    const std::string_view whole = text.substr(0, text.find_first_of("\r\n"));
    text.remove_prefix(std::min(whole.size() + 1, text.size()));
    const std::string_view line = without_white_ends(whole);
    if (line.find_first_not_of(kSeparators) == std::string_view::npos) continue;
    if (!seen.insert(line).second) continue;
    names.push_back({number, readings_of(line)});
    if (names.back().readings.empty()) {
      return error(StatusCode::kInvalidArgument,
                   path + ":" + std::to_string(number) +
                       ": it has several columns: keep one, or put the name in quotes");
    }
  }
  if (!names.empty()) return names;
  return error(StatusCode::kInvalidArgument, path + ": it has no name; want one on each line");
}
}  // namespace terrace
