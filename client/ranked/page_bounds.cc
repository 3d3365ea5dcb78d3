// page_bounds() of client/ranked.h.
#include <algorithm>
#include <cstring>
#include <limits>
#include <vector>

#include "client/ranked.h"
#include "client/ranked/rank_layout.h"
#include "client/submit/argument_checks.h"

namespace terrace {
namespace {

/// Maps the bits of a float to an integer of the same order, and back.
template <class Bits>
Bits ordered(Bits bits) {
  return bits < 0 ? static_cast<Bits>(bits ^ std::numeric_limits<Bits>::max()) : bits;
}

template <class Bits>
void bound_pages(const TableShape& shape, const std::byte* keys, uint32_t page_tokens,
                 std::byte* bounds) {
  const size_t channels = shape.row_bytes / sizeof(Bits);
  std::vector<Bits> row(channels);
  std::vector<Bits> page(2 * channels);
  for (uint64_t at = 0; at < shape.rows(); ++at) {
    const uint64_t token = at % shape.tokens;
    const bool first = token % page_tokens == 0;
    std::memcpy(row.data(), keys + at * shape.row_bytes, shape.row_bytes);
    for (size_t c = 0; c < channels; ++c) {
      const Bits value = ordered(row[c]);
      page[c] = first ? value : std::min(page[c], value);
      page[channels + c] = first ? value : std::max(page[channels + c], value);
    }
    if ((token + 1) % page_tokens != 0 && token + 1 < shape.tokens) continue;
    std::ranges::transform(page, page.begin(), ordered<Bits>);
    bounds = std::ranges::copy(std::as_bytes(std::span(page)), bounds).out;
  }
}
}  // namespace

Status page_bounds(const TableShape& shape, Dtype dtype, std::span<const std::byte> keys,
                   uint32_t page_tokens, std::span<std::byte> bounds) {
  TERRACE_RETURN_IF_ERROR(check_shape(shape));
  TERRACE_RETURN_IF_ERROR(check_count("tokens of a page", page_tokens, kTableRowsMax));
  if ((dtype != Dtype::f32 && dtype != Dtype::f16 && dtype != Dtype::bf16) ||
      shape.row_bytes % bytes_of(dtype) != 0) {
    return bad_request("page bounds need rows of whole f32, f16 or bf16 values");
  }
  const uint64_t pages = (shape.tokens + page_tokens - 1) / page_tokens;
  TERRACE_RETURN_IF_ERROR(check_size("bytes of the keys", keys.size(), shape.bytes()));
  TERRACE_RETURN_IF_ERROR(
      check_size("bytes of the bounds", bounds.size(), 2 * pages * shape.heads * shape.row_bytes));
  const auto bound = dtype == Dtype::f32 ? bound_pages<int32_t> : bound_pages<int16_t>;
  bound(shape, keys.data(), page_tokens, bounds.data());
  return ok_status();
}
}  // namespace terrace
