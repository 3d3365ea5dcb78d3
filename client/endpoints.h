// Reads the addresses of nodes as people write them. Pure.
#pragma once
#include <span>
#include <string>
#include <vector>

#include "base/host_port.h"
#include "base/status.h"

namespace terrace {

/// The name of each node, as node_name_of() gives it, in the order of `lists`. A list has addresses
/// with commas, semicolons or white space between them. An address may be a URL without a path;
/// its scheme is no part of the name. `tls`: the client has a CA file. kInvalidArgument: an address
/// is malformed, is there twice, or asks for TLS without `tls`; or there are not 1 to kNodesMax.
StatusOr<std::vector<std::string>> node_names_of(std::span<const std::string> lists, bool tls,
                                                 uint16_t default_port = kDefaultControlPort);
}  // namespace terrace
