// The body of a request to `terrace locate` (docs/reference/commands.md). Pure.
#pragma once
#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"
#include "base/status.h"

namespace terrace {

inline constexpr size_t kLocateTokensMax = size_t{1} << 21;
inline constexpr size_t kLocateKeysMax = size_t{1} << 17;
inline constexpr uint32_t kLocateRanksMax = 64;

struct LocateQuery {
  std::string ns, model;         // empty: not given
  std::vector<uint32_t> tokens;  // at most one of `tokens` and `keys` has entries
  std::vector<ChunkKey> keys;
  uint32_t ranks = 1;
};
/// kInvalidArgument: the message names the field and what it must be.
StatusOr<LocateQuery> parse_locate_query(std::string_view body);
}  // namespace terrace
