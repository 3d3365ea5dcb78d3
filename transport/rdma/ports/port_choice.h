// Chooses the RDMA ports of a process: by name, or else by their rate and their distance on the PCI
// bus. Needs no verbs.
#pragma once
#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "transport/rdma/ports/rail.h"

namespace terrace {

inline constexpr char kSysfs[] = "/sys";

/// Where a device is in the host.
struct PciPlace {
  /// The host bridge, such as "pci0000:16", the bridges below it, and the device. Empty: unknown.
  std::vector<std::string> path{};
  int numa_node = -1;  // -1: unknown
};

struct RdmaPort {
  std::string device;
  uint8_t number = 1;
  bool active = false;
  bool ethernet = false;
  double gbit_per_s = 0;  // 0: unknown
  PciPlace place{};

  /// "mlx5_0" for a first port, else "mlx5_0:2".
  std::string name() const;
};

// These read the tree at `sysfs`, and block. What it does not say stays unknown.
/// The ports of `devices`, in their order. A device that the tree lacks has one port, taken as
/// active.
std::vector<RdmaPort> read_rdma_ports(const std::string& sysfs,
                                      std::span<const std::string> devices);
/// `address` is like "0000:1b:00.0", in any letter case.
PciPlace read_pci_place(const std::string& sysfs, const std::string& address);
/// The PCI addresses of NVIDIA's GPUs, sorted.
std::vector<std::string> read_gpu_addresses(const std::string& sysfs);

struct RdmaPortWishes {
  std::vector<std::string> names{};    // the words of rdma_devices
  size_t ports_max = 8;                // at least 1
  PciPlace gpu{};                      // of the process, if it has one
  std::vector<uint32_t> numa_nodes{};  // of its CPUs; they count only without a GPU
};

enum class RdmaPortUse : uint8_t { none, regular, spare };
struct RdmaPortChoice {
  RdmaPort port;
  RdmaPortUse use = RdmaPortUse::none;
  bool named = false;  // it is used also while it is down
  std::string why;     // for people
  /// Among the host's ports of its link layer and rate, in the order of the PCI bus. It does
  /// not depend on the wishes, so all processes of a host agree.
  RdmaRail rail{};
  /// What it shares with the GPU. 0: a PCIe switch, or a place is unknown. 1: a host bridge. 2: a
  /// NUMA node. 3: nothing.
  uint32_t gpu_distance = 0;
};

/// kInvalidArgument: the message says what is wanted.
Status check_rdma_port_names(std::span<const std::string> names);

/// Returns all `ports` with their use; the used ones are in the order in which to offer them.
///
/// If each name is that of a device, these ports are used, in this order. A name without ":PORT"
/// means the first port. Otherwise the names are a filter as in NCCL_IB_HCA: they are prefixes,
/// or exact after a leading "=", and a "^" before all inverts the filter. Of the active ports that
/// pass, those below half of the best rate are slow. With a GPU, the nearest of the others are
/// used. If that is one port, the next nearest is its only spare, because each port has to register
/// the GPU's memory. Without a GPU, those on `numa_nodes` are regular, and the distant and slow
/// ones are spares.
///
/// kUnavailable: no port is left, a name matches none, or more than `ports_max` are named.
/// kInvalidArgument: as check_rdma_port_names().
StatusOr<std::vector<RdmaPortChoice>> choose_rdma_ports(std::span<const RdmaPort> ports,
                                                        const RdmaPortWishes& wishes);
}  // namespace terrace
