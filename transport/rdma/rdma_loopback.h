// Moves bytes through this host's RDMA cards without a second host. Only such a transfer shows that
// a card reaches the memory of a GPU: an IOMMU or a PCIe switch may break it after the registration
// has succeeded.
#pragma once
#include <span>

#include "transport/rdma/rdma_transport.h"

namespace terrace {

/// Connects the ports of `options` to themselves. Reads all of `memory` into `read`, and then
/// overwrites it with `written`. All three have the same size, at most 16 MiB. No CPU accesses
/// `memory`. Blocks for at most about 20 s. Errors: those of the transport.
Status rdma_loopback(const RdmaOptions& options, const RdmaTransport::DeviceMemory& memory,
                     std::span<std::byte> read, std::span<const std::byte> written);
}  // namespace terrace
