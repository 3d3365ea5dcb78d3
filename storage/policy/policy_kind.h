// The eviction policies and their names.
#pragma once
#include <array>
#include <cstdint>
#include <memory>
#include <string_view>

#include "base/status.h"
#include "storage/policy/eviction_policy.h"

namespace terrace {

/// Which object a full tier evicts first, and which objects it admits.
enum class PolicyKind : uint8_t {
  value,    // least recomputation saved per byte first
  lru,      // least recently used first; admits all objects
  learned,  // as value, but learns from requests
};
inline constexpr std::array kPolicyKinds = {PolicyKind::learned, PolicyKind::value,
                                            PolicyKind::lru};

/// Of a node, and of what simulates one.
inline constexpr PolicyKind kDefaultPolicy = PolicyKind::learned;

const char* name_of(PolicyKind kind);
/// kInvalidArgument names the valid policies.
StatusOr<PolicyKind> policy_kind_of(std::string_view name);
/// `lowest`: the tier from which objects leave the node.
std::unique_ptr<EvictionPolicy> make_policy(PolicyKind kind, Tier lowest = Tier::dram);
}  // namespace terrace
