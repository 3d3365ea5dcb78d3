// Where other ports reach a port of an RDMA device.
#pragma once
#include <infiniband/verbs.h>

#include <cstdint>
#include <string>

#include "base/status.h"

namespace terrace {

struct RdmaAddress {
  ibv_gid gid{};
  uint8_t gid_index = 0;
  uint8_t subnet_bits = 128;  // of `gid`, by the netmask of its network device; 128: unknown
  uint16_t lid = 0;
  bool ethernet = false;
};

/// Reads the LID and a GID of the port. `gid_index` names the GID; if it is negative, this function
/// prefers a RoCE v2 GID with an IPv4 address, because it is routable and has the same form on
/// every host. kUnavailable; `name` is the port in the message.
StatusOr<RdmaAddress> read_rdma_address(ibv_context* context, uint8_t port,
                                        const ibv_port_attr& attributes, int gid_index,
                                        const std::string& name);
}  // namespace terrace
