// Reads the small text files that people give the programs: configurations, tokens, credentials,
// documents. Blocking.
#pragma once
#include <cstddef>
#include <cstdint>
#include <string>

#include "base/status.h"

namespace terrace {

/// What read_text_file() does with lines that are no UTF-8 text.
enum class BadLines : uint8_t { refuse, keep };

/// The file's text in UTF-8, with LF as the line end, for a file in any encoding of TextDecoder. An
/// error has the form "PATH: reason" or "PATH:LINE: reason", and no text of the file. kNotFound:
/// there is no such file. kInvalidArgument: it has more than `bytes_max` bytes, is no text, or is
/// a directory, or a pipe that has no writer after 1 s or gives no data for 30 s.
StatusOr<std::string> read_text_file(const std::string& path, size_t bytes_max,
                                     BadLines bad_lines = BadLines::refuse);
}  // namespace terrace
