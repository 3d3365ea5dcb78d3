#include "base/system/token_file.h"

#include <algorithm>
#include <string_view>
#include <vector>

#include "base/system/text_file.h"
#include "base/text/ascii.h"
#include "base/text/text_decoder.h"

namespace terrace {
namespace {
constexpr size_t kSecretFileBytesMax = size_t{64} << 10;
constexpr std::string_view kSecretBlanks = " \t";

struct SecretLine {
  size_t number = 0;
  std::string text;
};

std::string_view without_blanks_around(std::string_view text) {
  text.remove_prefix(std::min(text.find_first_not_of(kSecretBlanks), text.size()));
  return text.substr(0, text.find_last_not_of(kSecretBlanks) + 1);
}

/// The lines that are neither blank nor a comment.
std::vector<SecretLine> secret_lines(std::string_view text) {
  std::vector<SecretLine> lines;
  for (size_t number = 1; !text.empty(); ++number) {
    const size_t end = std::min(text.find_first_of("\r\n"), text.size());
    const std::string_view line = without_blanks_around(text.substr(0, end));
    if (!line.empty()) lines.push_back({number, std::string(line)});
    text.remove_prefix(std::min(end + 1, text.size()));
  }
  // Generated passwords may begin with #.
  const bool one_word = lines.size() == 1 && lines[0].text != "#" &&
                        lines[0].text.find_first_of(kSecretBlanks) == std::string::npos;
  if (!one_word) std::erase_if(lines, [](const SecretLine& line) { return line.text[0] == '#'; });
  return lines;
}

Status bad_secret(const std::string& kind, const std::string& path, size_t line,
                  const std::string& why) {
  const std::string place = line == 0 ? path : path + ":" + std::to_string(line);
  return error(StatusCode::kInvalidArgument, kind + " file " + place + ": " + why);
}

StatusOr<SecretLine> read_secret_line(const std::string& kind, const std::string& path) {
  // Comments may be in any encoding.
  const StatusOr<std::string> text = read_text_file(path, kSecretFileBytesMax, BadLines::keep);
  if (!text.ok()) return error(text.status().code(), kind + " file " + text.status().message());
  const std::vector<SecretLine> lines = secret_lines(*text);
  if (lines.empty()) return bad_secret(kind, path, 0, "has no " + kind);
  if (lines.size() == 1) return lines[0];
  return bad_secret(kind, path, lines[1].number,
                    "a second " + kind + "; keep one, and begin other lines with #");
}
}  // namespace

StatusOr<std::string> read_token_file(const std::string& path) {
  TERRACE_ASSIGN_OR_RETURN(const SecretLine line, read_secret_line("token", path));
  const size_t comment = std::min(line.text.find(" #"), line.text.find("\t#"));
  std::string token(without_blanks_around(std::string_view(line.text).substr(0, comment)));
  if (is_printable_ascii(token)) return token;
  return bad_secret("token", path, line.number, "a token has printable ASCII characters only");
}

StatusOr<std::string> read_password_file(const std::string& path) {
  TERRACE_ASSIGN_OR_RETURN(const SecretLine line, read_secret_line("password", path));
  const Status text = check_text(line.text);
  if (text.ok()) return line.text;
  return bad_secret("password", path, line.number, text.message());
}
}  // namespace terrace
