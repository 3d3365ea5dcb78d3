#include "transport/rdma/ports/port_pairing.h"

#include <arpa/inet.h>

#include <algorithm>
#include <tuple>

namespace terrace {
namespace {

using Partners = std::vector<std::optional<size_t>>;
constexpr size_t kIpv4Bits = 96;  // before the IPv4 address in a GID
constexpr size_t kInfinibandSubnetBits = 64;

bool share_bits(const std::array<uint8_t, 16>& a, const std::array<uint8_t, 16>& b, size_t bits) {
  for (size_t bit = 0; bit < bits; ++bit) {
    if (((a[bit / 8] ^ b[bit / 8]) & (0x80 >> (bit % 8))) != 0) return false;
  }
  return true;
}

bool has_ipv4(const PairingPort& port) {
  return share_bits(port.gid, {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xFF, 0xFF}, kIpv4Bits);
}

bool can_pair(const PairingPort& client, const PairingPort& node) {
  if (client.ethernet != node.ethernet) return false;
  if (!node.active) return true;  // it may have another address when it is back
  return node.ethernet ? has_ipv4(client) == has_ipv4(node)
                       : share_bits(client.gid, node.gid, kInfinibandSubnetBits);
}

/// Divides the node's ports evenly among the rails of the client's host, and returns the share of
/// this port. Each rank of the host gets its part of the same division, whenever it connects.
std::vector<size_t> ports_of_rail(const PairingPort& client, std::span<const PairingPort> node) {
  const RdmaRail rail = client.rail;
  if (rail.index >= rail.count) return {};
  std::vector<std::vector<size_t>> shares(rail.count);
  std::vector<size_t> others, matched;
  for (size_t n = 0; n < node.size(); ++n) {
    if (node[n].spare || !can_pair(client, node[n])) continue;
    const RdmaRail its = node[n].rail;
    const bool has_rail = its.count > 0 && its.index < rail.count && shares[its.index].empty();
    if (has_rail) shares[its.index].push_back(n);
    (has_rail ? matched : others).push_back(n);
  }
  const auto size = [](const std::vector<size_t>& share) { return share.size(); };
  for (const size_t n : others) std::ranges::min_element(shares, {}, size)->push_back(n);
  matched.insert(matched.end(), others.begin(), others.end());
  size_t next = 0;
  for (std::vector<size_t>& share : shares) {
    if (share.empty() && !matched.empty()) share.push_back(matched[next++ % matched.size()]);
  }
  return shares[rail.index];
}

struct PairCandidate {
  size_t client = 0;
  size_t node = 0;
  PairHistory history;
  bool spare = false;
  bool routed = false;
  bool on_rail = false;
  uint64_t last_paired = 0;

  auto rank(bool in_order) const {
    return std::tuple(in_order ? client : 0, history.broken, history.last_silence, spare, routed,
                      !on_rail, !history.worked, last_paired, client != node, client, node);
  }
};

std::vector<PairCandidate> ranked_pairs(std::span<const PairingPort> client,
                                        std::span<const PairingPort> node,
                                        const PairHistories& histories, bool in_order) {
  const auto regular = [](const PairingPort& port) { return !port.spare; };
  const bool spread =
      !in_order && std::ranges::count_if(client, regular) < std::ranges::count_if(node, regular);
  std::vector<PairCandidate> pairs;
  for (size_t c = 0; c < client.size(); ++c) {
    const std::vector<size_t> share = ports_of_rail(client[c], node);
    for (size_t n = 0; n < node.size(); ++n) {
      if (!can_pair(client[c], node[n])) continue;
      PairHistory history = histories(c, n);
      history.broken = history.broken || !node[n].active;
      pairs.push_back({.client = c,
                       .node = n,
                       .history = history,
                       .spare = client[c].spare || node[n].spare,
                       .routed = node[n].ethernet &&
                                 !share_bits(client[c].gid, node[n].gid, node[n].subnet_bits),
                       .on_rail = spread && !history.doubted && std::ranges::count(share, n) > 0,
                       .last_paired = spread ? node[n].last_paired : 0});
    }
  }
  std::ranges::sort(pairs, {}, [in_order](const PairCandidate& p) { return p.rank(in_order); });
  return pairs;
}
}  // namespace

std::string network_of(const PairingPort& port) {
  std::array<char, INET6_ADDRSTRLEN> text{};
  std::array<uint8_t, 16> gid = port.gid;
  if (!port.ethernet) {
    std::fill(gid.begin() + kInfinibandSubnetBits / 8, gid.end(), 0);
    ::inet_ntop(AF_INET6, gid.data(), text.data(), text.size());
    return "InfiniBand " + std::string(text.data()) + "/64";
  }
  const size_t skipped = has_ipv4(port) ? kIpv4Bits : 0;
  ::inet_ntop(skipped > 0 ? AF_INET : AF_INET6, &gid[skipped / 8], text.data(), text.size());
  std::string address = "RoCE " + std::string(text.data());
  if (port.subnet_bits == 128) return address;
  return address + "/" + std::to_string(port.subnet_bits - skipped);
}

Partners pair_rdma_ports(std::span<const PairingPort> client, std::span<const PairingPort> node,
                         const PairHistories& histories, bool in_order) {
  std::vector<PairCandidate> pairs = ranked_pairs(client, node, histories, in_order);
  const bool regular_works = std::ranges::any_of(pairs, [in_order](const PairCandidate& pair) {
    return !pair.spare && !pair.history.broken && pair.history.last_silence == 0 &&
           (!in_order || pair.client == 0);
  });
  Partners partners(client.size());
  std::vector<bool> taken(node.size());
  for (const PairCandidate& pair : pairs) {
    if ((pair.spare && regular_works) || partners[pair.client] || taken[pair.node]) continue;
    partners[pair.client] = pair.node;
    taken[pair.node] = true;
  }
  return partners;
}
}  // namespace terrace
