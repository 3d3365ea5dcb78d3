// The lines of `terrace doctor` about RDMA.
#pragma once
#include <optional>
#include <string>
#include <vector>

#include "tools/cli/connection.h"
#include "tools/cli/node/machine_checks.h"

namespace terrace {

/// Each port of this host with its use, the ports of each GPU, and the memory that they may lock.
/// Empty on a host without ports, unless the options ask for RDMA. Opens the ports for a moment.
std::vector<Check> check_rdma_ports(const Globals& globals);
/// The pairs of ports in the sessions of a client with DataPath::rdma.
Check check_rdma_paths(const Client& client);
/// None: the node has no RDMA.
std::optional<Check> check_rdma_of_node(const std::string& node,
                                        const proto::NodeStatusReply& status);
}  // namespace terrace
