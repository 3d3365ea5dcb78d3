#include "client/memory/redirection.h"

#include <algorithm>

namespace terrace {

std::vector<iovec> redirect(std::span<const iovec> destinations, Redirection copies) {
  std::vector<iovec> out;
  const auto append = [&out](std::byte* to, size_t bytes) {
    if (out.empty() || static_cast<std::byte*>(out.back().iov_base) + out.back().iov_len != to)
      out.push_back({to, 0});
    out.back().iov_len += bytes;
  };
  for (const iovec& destination : destinations) {
    auto* at = static_cast<std::byte*>(destination.iov_base);
    const std::byte* const end = at + destination.iov_len;
    auto copy = std::partition_point(copies.begin(), copies.end(), [at](const CopyPiece& each) {
      return each.from + each.bytes <= at;
    });
    while (at < end) {
      std::byte* to = at;
      const std::byte* until = copy == copies.end() ? end : copy->from;
      if (until <= at) {
        to = copy->to + (at - copy->from);
        until += (copy++)->bytes;
      }
      const auto bytes = static_cast<size_t>(std::min(until, end) - at);
      append(to, bytes);
      at += bytes;
    }
  }
  return out;
}
}  // namespace terrace
