// What a client's configuration means for its transports.
#pragma once
#include <string>
#include <vector>

#include "client/types.h"
#include "transport/options/transport_options.h"

namespace terrace {

/// kInvalidArgument names the option and what it wants.
StatusOr<TransportOptions> transport_options_for(const ClientConfig& config);

/// The RDMA ports of this host, as a client with `config` and the GPU at the PCI address `gpu` uses
/// them. `gpu` may be empty. Opens the ports, so it blocks. Errors as RdmaTransport::create().
StatusOr<std::vector<RdmaPortReport>> survey_rdma_ports(const ClientConfig& config,
                                                        const std::string& gpu);
/// The PCI addresses of this host's NVIDIA GPUs.
std::vector<std::string> gpus_of_this_host();
}  // namespace terrace
