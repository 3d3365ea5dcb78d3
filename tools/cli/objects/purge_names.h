// Reads a list of salts or sessions, as editors, spreadsheets and scripts write it. Pure functions.
#pragma once
#include <cstddef>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace terrace {

struct ListedName {
  size_t line = 0;  // from 1; in a list of JSON, the position
  /// What the line may mean: its text without the white space around it, and also without quotes.
  std::vector<std::string> readings;
};

/// Without the white space at both ends, which includes the no-break space of a copied table.
std::string_view without_white_ends(std::string_view text);
/// UTF-8 with one name on each line, or a list of JSON. Blank lines and repeated names are left
/// out. kInvalidArgument: there is no name, or a line has several columns; the message has no text
/// of the list.
StatusOr<std::vector<ListedName>> parse_name_list(std::string_view text, const std::string& path);
}  // namespace terrace
