// Pairs the ports of a client with those of a node. Pure functions; needs no verbs.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "transport/rdma/ports/rail.h"

namespace terrace {

struct PairingPort {
  std::array<uint8_t, 16> gid{};
  bool ethernet = true;
  bool spare = false;  // used only if no pair of regular ports works
  RdmaRail rail{};
  // Only of the node's ports:
  bool active = true;
  uint8_t subnet_bits = 128;  // of `gid`
  uint64_t last_paired = 0;   // higher is later
};

/// Such as "RoCE 10.1.2.3/24" or "InfiniBand fe80::/64".
std::string network_of(const PairingPort& port);

/// What is known of a pair.
struct PairHistory {
  bool broken = false;        // there is no route now
  uint64_t last_silence = 0;  // when packets did not cross it; higher is later. 0: not lately
  bool worked = false;        // in an earlier session
  bool doubted = false;       // it was silent some minutes ago, so its rail does not count
};
using PairHistories = std::function<PairHistory(size_t client_port, size_t node_port)>;

/// For each port of the client, its partner among `node`, or none. No port is in two pairs. A pair
/// has one link layer, and one IP version or InfiniBand subnet. Pairs that have not failed go
/// first, then those within an IP subnet, then those that have worked, then equal positions.
///
/// A client with fewer ports than the node is taken as one rank of its host. Its rail counts before
/// what has worked, and among equals it gets the ports that were paired longest ago.
///
/// A pair that is broken, or has an inactive port, is returned if its ports have no better one, so
/// that it can be tried again.
///
/// `in_order`: for a client that can leave out only its last ports. Its first port chooses first.
std::vector<std::optional<size_t>> pair_rdma_ports(std::span<const PairingPort> client,
                                                   std::span<const PairingPort> node,
                                                   const PairHistories& histories, bool in_order);
}  // namespace terrace
