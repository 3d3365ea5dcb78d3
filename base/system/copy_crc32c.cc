#include "base/system/copy_crc32c.h"

#include "base/crc32c/choice.h"
#include "base/crc32c/store_choice.h"

namespace terrace {

uint32_t copy_with_crc32c(std::byte* to, std::span<const std::byte> from, uint32_t crc,
                          bool may_stream, const std::byte* next) {
  if (next == nullptr) next = from.data() + from.size();
  const bool streaming = may_stream && uses_streaming_stores();
  return ~crc32c_choice().copy.copy(to, from.data(), from.size(), ~crc, streaming, next);
}
}  // namespace terrace
