#include "client/transport_config.h"

#include "base/system/cpu.h"
#include "kernels/engine/engine_device.h"
#include "transport/rdma/ports/port_choice.h"
#include "transport/rdma/rdma_transport.h"

namespace terrace {

StatusOr<TransportOptions> transport_options_for(const ClientConfig& config) {
  TransportOptions options;
  TERRACE_RETURN_IF_ERROR(set_transport_option("rdma_devices", config.rdma_devices, &options));
  const Status listed = set_transport_options(config.transport_options, &options);
  if (!listed.ok()) return error(listed.code(), "transport_options: " + listed.message());
  const StatusOr<std::vector<uint32_t>> cpus = parse_cpu_list(config.cpus);
  if (!cpus.ok()) return error(cpus.status().code(), "cpus: " + cpus.status().message());
  options.rdma.near_cpus = *cpus;
  if (config.device != nullptr) options.rdma.near_gpu = config.device->pci_address();
  options.shm.second_thread = config.io_threads == 0;
  options.tcp.payload_bytes_max = kLongFrameBytesMax;
  return options;
}

StatusOr<std::vector<RdmaPortReport>> survey_rdma_ports(const ClientConfig& config,
                                                        const std::string& gpu) {
  TERRACE_ASSIGN_OR_RETURN(TransportOptions options, transport_options_for(config));
  options.rdma.near_gpu = gpu;
  return RdmaTransport::survey(options.rdma);
}

std::vector<std::string> gpus_of_this_host() {
  return read_gpu_addresses(kSysfs);
}
}  // namespace terrace
