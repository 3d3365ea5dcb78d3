// How a node appears to the controller and to the clients of a cluster, by its options and the name
// of its host. Any thread.
#pragma once
#include <string>
#include <vector>

#include "server/node/config/config.h"

namespace terrace {

/// Checks join, advertise, weight, failure_domain and index. kInvalidArgument names the option.
Status validate_membership(const NodeConfig& config);

// These need a valid configuration.

/// The controllers of the option `join`, as HOST:PORT.
std::vector<std::string> joined_controllers(const NodeConfig& config);
/// HOST:PORT at which clients reach the control port, which is bound to `control_port`.
std::string advertised_endpoint(const NodeConfig& config, uint16_t control_port);
/// The option node_id, if it was given. Otherwise a name that no other node has, and that stays the
/// same after a restart unless the node has neither a fixed port nor a data directory.
std::string unique_node_name(const NodeConfig& config);
/// HOST:PORT of the option index. Empty: it is not set.
std::string named_index_endpoint(const NodeConfig& config);
}  // namespace terrace
