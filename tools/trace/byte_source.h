// Reads the text of a trace from a file or from memory, whether it is compressed or not and
// whatever program saved it. Thread-confined.
#pragma once
#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <string_view>

#include "base/status.h"

namespace terrace {

class ByteSource {
 public:
  virtual ~ByteSource() = default;
  /// Reads up to out.size() (> 0) bytes and returns their number, 0 at the end. kDataLoss: the zstd
  /// stream is damaged. Other errors are those of the system.
  virtual StatusOr<size_t> read(std::span<char> out) = 0;
};

/// kNotFound, kPermissionDenied: the message names the file.
StatusOr<std::unique_ptr<ByteSource>> open_file_source(const std::string& path);
/// Borrows `bytes`.
std::unique_ptr<ByteSource> make_memory_source(std::string_view bytes);
/// Checks the first bytes of `source`. Returns a source that decompresses gzip and zstd,
/// and passes all other data through unchanged. kInvalidArgument: the data is another
/// archive, which the message names.
StatusOr<std::unique_ptr<ByteSource>> decompress(std::unique_ptr<ByteSource> source);
/// Returns the text of `source` in UTF-8, without a byte-order mark (see TextDecoder).
std::unique_ptr<ByteSource> decode_text(std::unique_ptr<ByteSource> source);
}  // namespace terrace
