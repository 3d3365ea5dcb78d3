// Converts text to token ids, one per byte. It replaces the tokenizer of every model, because the
// engine only needs equal ids for equal texts. Pure functions.
#pragma once
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace terrace {

class ByteTokenizer {
 public:
  static constexpr uint32_t kBytes = 256;
  static constexpr uint32_t kBegin = 256;  // before every text, if vocab > kEnd
  static constexpr uint32_t kEnd = 257;

  /// kInvalidArgument: `vocab` is less than 256.
  static StatusOr<ByteTokenizer> create(uint32_t vocab);
  std::vector<uint32_t> encode(std::string_view text) const;
  /// Skips ids that are not bytes. The result need not be valid UTF-8.
  std::string decode(std::span<const uint32_t> tokens) const;
  bool ends(uint32_t token) const { return has_specials_ && token == kEnd; }
  /// For the fingerprint.
  std::string digest() const;

 private:
  explicit ByteTokenizer(bool has_specials) : has_specials_(has_specials) {}
  bool has_specials_;
};
}  // namespace terrace
