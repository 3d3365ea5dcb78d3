#include "tools/cli/cluster/token_tables.h"

#include <algorithm>
#include <sstream>
#include <vector>

#include "base/text/ascii.h"

namespace terrace {
namespace {

/// In lower case, without its comment and without spaces.
std::string code_of_line(const std::string& line) {
  std::string code = lower_case(line.substr(0, line.find('#')));
  std::erase_if(code, [](char c) { return c == ' ' || c == '\t'; });
  return code;
}

/// The text before the first table, and then each table with the empty lines and comments above it.
std::vector<std::string> tables_in(const std::string& toml) {
  std::vector<std::string> tables(1);
  std::string above;
  std::istringstream lines(toml);
  for (std::string line; std::getline(lines, line);) {
    const std::string code = code_of_line(line);
    above += line + "\n";
    if (code.empty()) continue;
    if (code.starts_with('[')) tables.emplace_back();
    tables.back() += above;
    above.clear();
  }
  tables.push_back(above);
  return tables;
}

/// The place of the digest in a line that begins with `start`, outside comments; npos: none.
size_t place_of_digest(const std::string& text, const std::string& digest, const char* start) {
  std::istringstream lines(text);
  size_t at = 0;
  for (std::string line; std::getline(lines, line); at += line.size() + 1) {
    const std::string code = code_of_line(line);
    if (code.starts_with(start) && code.find(digest) != std::string::npos) {
      return at + lower_case(line).find(digest);
    }
  }
  return std::string::npos;
}
}  // namespace

std::string with_second_token(const std::string& toml, const std::string& known,
                              const std::string& fresh) {
  std::string out;
  for (std::string table : tables_in(toml)) {
    if (const size_t at = place_of_digest(table, known, "sha256="); at != std::string::npos) {
      out += table;
      table.replace(at, known.size(), fresh);
    }
    if (const size_t at = place_of_digest(table, known, "token_sha256="); at != std::string::npos) {
      table.insert(at + known.size(), "," + fresh);
    }
    out += table;
  }
  return out;
}

std::string without_token(const std::string& toml, const std::string& digest) {
  std::string out;
  for (std::string table : tables_in(toml)) {
    if (place_of_digest(table, digest, "sha256=") != std::string::npos) continue;
    if (const size_t at = place_of_digest(table, digest, "token_sha256=");
        at != std::string::npos) {
      const size_t next = table.find_first_not_of(", ", at + digest.size());
      table.erase(at, std::min(next, table.size()) - at);
    }
    out += table;
  }
  return out;
}

bool has_token(const std::string& toml, const std::string& digest) {
  return place_of_digest(toml, digest, "") != std::string::npos;
}
}  // namespace terrace
