// What a cluster promises its tenants. Commands, nodes and controllers each have a copy, and merge
// the copies of the others into it. The order of the merges does not matter. Values.
#pragma once
#include <compare>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "base/status.h"

namespace terrace {

struct TenantRules {
  /// Of the encoded rules: about 10,000 tokens.
  static constexpr size_t kBytesMax = size_t{1} << 20;
  static constexpr size_t kNameBytesMax = 128;  // of a tenant, as on a node
  static constexpr uint64_t kAgeSecondsMax = uint64_t{3650} * 24 * 3600;

  /// In a merge, the higher version wins.
  struct Limit {
    uint64_t version = 0;
    uint64_t value = 0;                              // 0: no limit
    auto operator<=>(const Limit&) const = default;  // NOLINT(modernize-use-nullptr): no pointer
  };
  using Limits = std::map<std::string, Limit>;  // by tenant

  Limits max_age_s;
  Limits bytes_max;  // of all nodes together
  /// The tenant of each token, by its SHA-256 in hex. An empty name: the token is revoked for good,
  /// also where a file has it.
  std::map<std::string, std::string> tokens;
  bool operator==(const TenantRules&) const = default;

  /// Returns whether these rules have changed.
  bool merge(const TenantRules& other);
  /// docs/reference/formats.md has the format. Empty rules have no bytes.
  std::string encode() const;
  /// kInvalidArgument: the bytes are no rules.
  static StatusOr<TenantRules> decode(std::string_view bytes);
  /// Equal for equal rules, and 0 for empty ones.
  uint64_t digest() const;
};
}  // namespace terrace
