#include "client/pool/gpu_direct.h"

#include <algorithm>
#include <cstring>
#include <string>
#include <utility>
#include <vector>

#include "base/limits.h"
#include "base/system/crc32c.h"
#include "base/system/prng.h"
#include "client/transport_config.h"
#include "transport/rdma/rdma_loopback.h"

namespace terrace {
namespace {

constexpr uint64_t kSelfTestBytes = 4 * kMiB;
/// Of the device's free memory, for each ring. The engine has sized its cache before, and still
/// needs the rest for its activations and graphs.
constexpr uint64_t kFreeShare = 8;

Status wrong_bytes(const char* what) {
  return error(StatusCode::kDataLoss, std::string("the self-test found wrong bytes ") + what +
                                          " (check the IOMMU and PCIe ACS)");
}

/// The device writes what the cards read, and then reads what they write. `host` is pinned.
Status self_test(const GpuDirectParts& parts, const RdmaOptions& options,
                 RdmaTransport::DeviceMemory memory, std::span<std::byte> host) {
  const uint64_t bytes = std::min(kSelfTestBytes, memory.addresses.size());
  memory.addresses = memory.addresses.first(bytes);
  std::vector<std::byte> read(bytes), written(bytes);
  Prng(1).fill(host.first(bytes));
  Prng(2).fill(written);
  const CopyPiece piece{memory.addresses.data(), host.data(), bytes};
  TERRACE_RETURN_IF_ERROR(CopyQueue::wait_until_ended([&](const auto& ended) {
    parts.queue->start({&piece, 1}, std::nullopt, ended);
  }));
  TERRACE_RETURN_IF_ERROR(rdma_loopback(options, memory, read, written));
  if (std::memcmp(read.data(), host.data(), bytes) != 0) return wrong_bytes("from the GPU");
  std::vector<ChecksumPiece> sums;
  for (uint64_t at = 0; at < bytes; at += kCrcUnitBytes) {
    sums.push_back({&memory.addresses[at],
                    static_cast<uint32_t>(std::min<uint64_t>(kCrcUnitBytes, bytes - at))});
  }
  TERRACE_RETURN_IF_ERROR(
      CopyQueue::wait_until_ended([&](const auto& ended) { parts.queue->checksum(&sums, ended); }));
  for (size_t i = 0; i < sums.size(); ++i) {
    if (sums[i].crc != crc32c(std::span(written).subspan(i * kCrcUnitBytes, sums[i].bytes)))
      return wrong_bytes("in the GPU");
  }
  return ok_status();
}

/// The ports that access the device's memory.
struct DirectPorts {
  std::vector<std::string> names{};
  bool by_address = false;
  std::string others{};  // why they do not
};

void leave_out(const std::string& port, const std::string& why, DirectPorts* ports) {
  ports->others += (ports->others.empty() ? "port " : "; port ") + port + " " + why;
}

/// Beyond a PCIe switch, many CPUs forward a card's accesses to a GPU slowly.
StatusOr<DirectPorts> near_ports(const RdmaOptions& options) {
  TERRACE_ASSIGN_OR_RETURN(const std::vector<RdmaPortReport> all, RdmaTransport::survey(options));
  DirectPorts near;
  for (const RdmaPortReport& port : all) {
    if (!port.used) continue;
    if (port.gpu_distance <= options.gpu_distance_max) {
      near.names.push_back(port.name);
    } else if (!port.spare) {  // most spares are distant, and their use has its own warning
      leave_out(port.name,
                "is too far from it; rdma_gpu_distance_max=" + std::to_string(port.gpu_distance) +
                    " allows that",
                &near);
    }
  }
  return near;
}

/// Tests each port alone, because a spare carries no byte beside another one.
StatusOr<DirectPorts> test_ports(const GpuDirectParts& parts, const DeviceAllocation& memory,
                                 std::span<std::byte> host) {
  TERRACE_ASSIGN_OR_RETURN(TransportOptions options, transport_options_for(parts.tables->config));
  TERRACE_ASSIGN_OR_RETURN(const DirectPorts near, near_ports(options.rdma));
  DirectPorts best{.others = near.others};
  for (const bool by_address : {false, true}) {
    if (best.names == near.names || (!by_address && memory.dmabuf() < 0)) continue;
    DirectPorts passed{.by_address = by_address, .others = best.others};
    for (const std::string& port : near.names) {
      options.rdma.devices = {port};
      const Status tested = self_test(
          parts, options.rdma, {memory.dmabuf(), 0, memory.addresses(), {}, by_address}, host);
      if (tested.ok()) {
        passed.names.push_back(port);
      } else {
        leave_out(port,
                  (by_address ? "through nvidia-peermem: " : "with a dmabuf: ") + tested.message(),
                  &passed);
      }
    }
    if (best.names.empty() || passed.names.size() > best.names.size()) best = std::move(passed);
  }
  if (best.names == near.names) best.others = near.others;
  if (best.names.empty()) return error(StatusCode::kUnavailable, best.others);
  return best;
}

/// `ports` has no names before the first call.
Status mirror(const GpuDirectParts& parts, SlotRing* ring, uint64_t bytes, DirectPorts* ports) {
  std::unique_ptr<DeviceAllocation> made;
  TERRACE_RETURN_IF_ERROR(status_of(parts.tables->config.device->allocate_for_rdma(bytes, &made)));
  if (ports->names.empty()) {
    const std::span<std::byte> host = ring->take(std::min(kSelfTestBytes, bytes));
    const StatusOr<DirectPorts> tested = test_ports(parts, *made, host);
    ring->give_back(host);
    if (!tested.ok()) return tested.status();
    *ports = *tested;
  }
  const RdmaTransport::DeviceMemory memory{made->dmabuf(), 0, made->addresses(), ports->names,
                                           ports->by_address};
  TERRACE_ASSIGN_OR_RETURN(const RegionId region,
                           parts.submitter->register_device_memory(memory, parts.checksums));
  ring->set_mirror(memory.addresses, region);
  parts.tables->device_rings.push_back(std::move(made));
  return ok_status();
}
}  // namespace

void mirror_rings(const GpuDirectParts& parts, SlotRing* loads, SlotRing* saves) {
  const ClientConfig& config = parts.tables->config;
  if (config.data_path != DataPath::rdma || !config.gpu_direct) return;
  const std::optional<uint64_t> free = config.device->free_bytes();
  if (!free) return;
  Fallbacks& fallbacks = parts.tables->fallbacks;
  const uint64_t bytes_max = *free / kFreeShare / kMiB * kMiB;
  Status mirrored;
  // The launch that verifies a card's writes also makes them visible.
  if (!config.verify) mirrored = error(StatusCode::kFailedPrecondition, "verify is off");
  if (bytes_max == 0) mirrored = error(StatusCode::kResourceExhausted, "its memory is full");
  DirectPorts ports;
  for (const auto& [ring, name] : {std::pair(loads, "load"), std::pair(saves, "save")}) {
    if (mirrored.ok()) mirrored = mirror(parts, ring, std::min(ring->bytes(), bytes_max), &ports);
    if (!mirrored.ok() || ring->bytes() <= bytes_max) continue;
    fallbacks.add("the GPU has room for " + std::to_string(bytes_max / kMiB) + " of the " +
                  std::to_string(ring->bytes() / kMiB) + " MiB of the " + name +
                  " ring, so larger bursts pass the host's memory; leave more of the GPU's memory "
                  "free, or make the ring smaller");
  }
  if (mirrored.ok() && !ports.others.empty()) {
    fallbacks.add("not all RDMA ports reach the memory of the GPU (" + ports.others +
                  "), so their blocks take another port or pass the host's memory; repair them, or "
                  "leave them out with rdma_devices");
  }
  if (mirrored.ok()) return;
  fallbacks.add("RDMA does not reach the memory of the GPU (" + mirrored.message() +
                "), so blocks pass the host's memory; GPUDirect needs a data-center GPU with the "
                "open kernel modules or nvidia-peermem, and gpu_direct=false ends this warning");
}
}  // namespace terrace
