#include "transport/rdma/rdma_address.h"

#include <ifaddrs.h>
#include <netinet/in.h>

#include <algorithm>
#include <bit>
#include <cstring>
#include <memory>
#include <span>

#include "transport/rdma/verbs.h"

namespace terrace {
namespace {

constexpr int kGidsMax = 256;

bool is_ipv4(const ibv_gid& gid) {
  static constexpr uint8_t kMapped[12] = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xFF, 0xFF};
  return std::memcmp(gid.raw, kMapped, sizeof(kMapped)) == 0;
}

int best_gid(ibv_context* context, uint8_t port, int count) {
  int best = 0;
  int best_rank = -1;
  for (int i = 0; i < count && i < kGidsMax; ++i) {
    ibv_gid_entry entry{};
    if (verbs().query_gid_ex(context, port, static_cast<uint32_t>(i), &entry, 0, sizeof(entry)) !=
        0) {
      continue;
    }
    const bool v2 = entry.gid_type == IBV_GID_TYPE_ROCE_V2;
    const int rank = (v2 ? 2 : 0) + (is_ipv4(entry.gid) ? 1 : 0);
    if (rank > best_rank) {
      best = i;
      best_rank = rank;
    }
  }
  return best;
}

/// The bytes of an IP address. Empty: it is of another kind.
std::span<const uint8_t> ip_bytes(const sockaddr* address) {
  if (address != nullptr && address->sa_family == AF_INET) {
    const auto& v4 = reinterpret_cast<const sockaddr_in*>(address)->sin_addr;
    return {reinterpret_cast<const uint8_t*>(&v4), sizeof(v4)};
  }
  if (address == nullptr || address->sa_family != AF_INET6) return {};
  return reinterpret_cast<const sockaddr_in6*>(address)->sin6_addr.s6_addr;
}

uint8_t subnet_bits_of(const ibv_gid& gid) {
  ifaddrs* list = nullptr;
  if (::getifaddrs(&list) != 0) return 128;
  const std::unique_ptr<ifaddrs, void (*)(ifaddrs*)> owner(list, ::freeifaddrs);
  const auto ip = std::span(gid.raw).last(is_ipv4(gid) ? 4 : 16);
  for (const ifaddrs* each = list; each != nullptr; each = each->ifa_next) {
    if (!std::ranges::equal(ip_bytes(each->ifa_addr), ip)) continue;
    int bits = 128;
    for (const uint8_t byte : ip_bytes(each->ifa_netmask)) bits -= 8 - std::popcount(byte);
    return static_cast<uint8_t>(bits);
  }
  return 128;
}
}  // namespace

StatusOr<RdmaAddress> read_rdma_address(ibv_context* context, uint8_t port,
                                        const ibv_port_attr& attributes, int gid_index,
                                        const std::string& name) {
  RdmaAddress out;
  const int index = gid_index >= 0 ? gid_index : best_gid(context, port, attributes.gid_tbl_len);
  out.ethernet = attributes.link_layer == IBV_LINK_LAYER_ETHERNET;
  if (index >= kGidsMax || verbs().query_gid(context, port, index, &out.gid) != 0 ||
      (out.ethernet && std::ranges::count(out.gid.raw, 0) == sizeof(out.gid.raw))) {
    return error(StatusCode::kUnavailable, "RDMA port " + name + " has no GID " +
                                               std::to_string(index) +
                                               ": give it an address, or change rdma_gid_index");
  }
  out.gid_index = static_cast<uint8_t>(index);
  out.lid = attributes.lid;
  if (out.ethernet) out.subnet_bits = subnet_bits_of(out.gid);
  return out;
}
}  // namespace terrace
