#include "base/text/nearest.h"

#include <algorithm>
#include <numeric>
#include <utility>

#include "base/text/ascii.h"

namespace terrace {
namespace {

/// The least number of inserted, removed and replaced characters that turn `a` into `b`. Upper and
/// lower case are the same.
size_t edit_distance(std::string_view a, std::string_view b) {
  std::vector<size_t> row(b.size() + 1);  // the distances from a prefix of `a` to those of `b`
  std::iota(row.begin(), row.end(), size_t{0});
  for (size_t i = 0; i < a.size(); ++i) {
    size_t diagonal = std::exchange(row[0], i + 1);
    for (size_t j = 0; j < b.size(); ++j) {
      const size_t replaced = diagonal + (lower_case(a[i]) == lower_case(b[j]) ? 0 : 1);
      diagonal = row[j + 1];
      row[j + 1] = std::min({replaced, diagonal + 1, row[j] + 1});
    }
  }
  return row.back();
}
}  // namespace

std::string nearest_word(std::string_view text, const std::vector<std::string>& words) {
  std::string nearest;
  constexpr size_t kWordMax = 100;  // longer texts are no words
  size_t least = text.size() > kWordMax ? 0 : text.size() / 2 + 1;
  for (const std::string& word : words) {
    const size_t distance = edit_distance(text, word);
    if (distance >= least) continue;
    least = distance;
    nearest = word;
  }
  return nearest;
}

std::string did_you_mean(std::string_view text, const std::vector<std::string>& words) {
  const std::string nearest = nearest_word(text, words);
  return nearest.empty() ? "" : "; did you mean " + nearest + "?";
}
}  // namespace terrace
