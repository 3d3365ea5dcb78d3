#include "tools/cli/cluster/tenant_question.h"

#include <utility>

#include "base/text/printable.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
bool is_stricter_limit(uint64_t before, uint64_t after) {
  return after > 0 && (before == 0 || after < before);
}

std::string losses_by_age(const std::string& whose, uint64_t before_s, uint64_t after_s) {
  if (!is_stricter_limit(before_s, after_s)) return "";
  const std::string rule = "The nodes erase each object of " + whose + " " + spelled_age(after_s) +
                           " after its save, pinned ones too.\n";
  if (before_s > 0) return rule + "They erase the older objects now.\n";
  return rule + "They erase its present objects now, unless those have a time to live.\n";
}

std::string losses_by_quota(const std::string& whose, uint64_t before, uint64_t after,
                            std::optional<uint64_t> used) {
  if (!is_stricter_limit(before, after) || (used && *used <= after)) return "";
  const std::string rule = "The nodes evict objects of " + whose + " until it has " +
                           human_bytes(after) + " on all of them together.";
  return rule + (used ? " It has " + human_bytes(*used) + " now.\n" : "\n");
}
}  // namespace

std::string spelled_age(uint64_t age_s) {
  constexpr std::pair<uint64_t, const char*> kUnits[] = {
      {86'400, " day"}, {3600, " hour"}, {60, " minute"}, {1, " second"}};
  for (const auto& [unit_s, unit] : kUnits) {
    if (age_s % unit_s != 0) continue;
    const uint64_t count = age_s / unit_s;
    return std::to_string(count) + unit + (count == 1 ? "" : "s");
  }
  return {};
}

std::string losses_of_change(const std::string& tenant, const LimitsOfTenant& before,
                             const LimitsOfTenant& after, std::optional<uint64_t> used_bytes) {
  const std::string whose = "tenant \"" + printable(tenant) + "\"";
  return losses_by_age(whose, before.max_age_s, after.max_age_s) +
         losses_by_quota(whose, before.bytes_max, after.bytes_max, used_bytes);
}
}  // namespace terrace
