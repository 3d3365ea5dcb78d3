// The values of client/ranked.h.
#pragma once
#include <array>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"
#include "base/limits.h"
#include "base/retention.h"

namespace terrace {

inline constexpr uint64_t kTableRowsMax = 100'000'000;
inline constexpr uint32_t kTableHeadsMax = 65'536;  // of all layers together
inline constexpr uint32_t kRowBytesMax = 32 * kMiB;
inline constexpr uint32_t kBandsMax = 256;
inline constexpr uint32_t kProfileReportsMax = 512;

/// A table has one row for each head and token. The heads of all layers are numbered together,
/// layer after layer.
struct TableShape {
  uint32_t heads = 0;
  uint32_t tokens = 0;
  uint32_t row_bytes = 0;  // for example K and V of one token in one head
  uint64_t rows() const { return uint64_t{heads} * tokens; }
  uint64_t bytes() const { return rows() * row_bytes; }
  bool operator==(const TableShape&) const = default;
};

struct RowId {
  uint32_t head = 0;
  uint32_t token = 0;
};

/// What RankedStore::put() stores.
struct TableContents {
  TableShape shape;
  std::span<const std::byte> rows{};  // [head][token]
  /// [head][token]. Within a head a higher score comes first, and of equal scores the earlier
  /// token. Empty: the tokens keep their order.
  std::span<const float> scores{};
  /// [band][head]: the rows of each head in this band and the bands before it. A fetch of such a
  /// budget reads whole objects. The remaining rows form a last band. Empty: 32 equal bands by
  /// thresholds on the scores of all heads, or one band without scores.
  std::span<const uint32_t> band_ends{};
};

struct RankedOptions {
  std::chrono::milliseconds deadline{10'000};  // of the whole call, from now
  // For put() and report().
  Durability durability = Durability::memory;
  Retention retention{};
  /// For put(): the name of a stored table. The new one goes to its node, so that a context with
  /// several tables depends on one node.
  std::string_view beside{};
};

/// Bytes that a call has read, from each tier.
using TierBytes = std::array<uint64_t, kTierCount>;

/// How important the tokens of a context were to all who have reported on it.
struct Profile {
  uint32_t heads = 0;
  uint32_t tokens = 0;
  std::vector<uint64_t> reports;  // their ids
  std::vector<float> sum;         // [head][token], over the reports
  std::vector<float> max;
};
}  // namespace terrace
