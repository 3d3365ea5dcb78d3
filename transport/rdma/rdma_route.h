// The way from a port of this side to one path of a peer's endpoint. Includes no verbs.
#pragma once
#include <cstddef>
#include <optional>
#include <vector>

#include "base/status.h"

namespace terrace {

struct RdmaRoute {
  std::optional<size_t> port{};  // among those of the transport; none: the path has no partner
  Status status{};               // why the pair does not work now
};
using RdmaRoutes = std::vector<RdmaRoute>;
}  // namespace terrace
