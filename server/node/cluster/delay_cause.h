// What an operation waited for when its time ran out. Values.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace {

enum class DelayCause : uint8_t {
  link,          // the network, the client, or the node itself
  tenant_limit,  // bytes_per_s_max
  nvme,          // for a save: space in DRAM, or its durability
  shared_tier,
};
inline constexpr size_t kDelayCauses = 4;
inline const char* name_of(DelayCause cause) {
  constexpr const char* kNames[kDelayCauses] = {"link", "tenant_limit", "nvme", "shared_tier"};
  return kNames[static_cast<size_t>(cause)];
}
}  // namespace terrace
