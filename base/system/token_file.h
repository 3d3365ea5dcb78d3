// Reads a file that holds one secret. Blocking; thread-safe.
//
// The file may have any encoding and line end that read_text_file() knows, blank lines, lines that
// begin with #, and blanks around the secret. A file that has only one word, such as #x7, has no
// comment: the word is the secret.
#pragma once
#include <string>

#include "base/status.h"

namespace terrace {

/// The token: printable ASCII, so that a header can carry it. A comment may follow it after " #".
/// An error has the form "token file PATH: reason", and no text of the file. kNotFound: there is no
/// such file. kInvalidArgument: it has no token, several, other characters, or more than 64 KiB.
StatusOr<std::string> read_token_file(const std::string& path);
/// The same for a password, which is a whole line of UTF-8.
StatusOr<std::string> read_password_file(const std::string& path);
}  // namespace terrace
