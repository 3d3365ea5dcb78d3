// The position of a port on its host. In a rail-optimized network, the ports with one position
// share a switch.
#pragma once
#include <cstdint>

namespace terrace {

struct RdmaRail {
  static constexpr uint8_t kCountMax = 127;
  uint8_t index = 0;  // below `count`
  uint8_t count = 0;  // of the host's rails. 0: the port has no known rail
  bool operator==(const RdmaRail&) const = default;
};
}  // namespace terrace
