// The limit of peers that all transports share.
#pragma once
#include <cstdint>

namespace terrace {

/// The default and the largest value of each transport's `peers_max`. Each peer of a node has a
/// session, so by default only `sessions_max` limits them.
inline constexpr uint32_t kPeersMax = 1u << 20;
}  // namespace terrace
