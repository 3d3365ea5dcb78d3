// Puts into words what a change of a tenant's limits removes. Pure functions.
#pragma once
#include <cstdint>
#include <optional>
#include <string>

namespace terrace {

/// 0: no limit.
struct LimitsOfTenant {
  uint64_t max_age_s = 0;
  uint64_t bytes_max = 0;
};

/// In the largest unit that divides it, which is spelled out: "6 minutes".
std::string spelled_age(uint64_t age_s);
/// Whole sentences, each with a newline. Empty: the change removes nothing. `used_bytes`: of the
/// tenant on all nodes; nullopt: unknown.
std::string losses_of_change(const std::string& tenant, const LimitsOfTenant& before,
                             const LimitsOfTenant& after, std::optional<uint64_t> used_bytes);
}  // namespace terrace
