#include "storage/policy/policy_kind.h"

#include <string>

#include "storage/policy/prefix_policy.h"

namespace terrace {

const char* name_of(PolicyKind kind) {
  switch (kind) {
    case PolicyKind::value:
      return "value";
    case PolicyKind::lru:
      return "lru";
    case PolicyKind::learned:
      return "learned";
  }
  return "unknown";
}

StatusOr<PolicyKind> policy_kind_of(std::string_view name) {
  for (const PolicyKind kind : kPolicyKinds) {
    if (name == name_of(kind)) return kind;
  }
  return error(StatusCode::kInvalidArgument,
               "policy '" + std::string(name) + "' is none of learned, value, lru");
}

std::unique_ptr<EvictionPolicy> make_policy(PolicyKind kind, Tier lowest) {
  return std::make_unique<PrefixPolicy>(kind, lowest);
}
}  // namespace terrace
