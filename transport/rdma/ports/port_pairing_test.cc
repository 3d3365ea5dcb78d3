// Goal: ports are paired by link layer and subnet, whatever their order. Method: made-up addresses.
#include "transport/rdma/ports/port_pairing.h"

#include <gtest/gtest.h>

#include <map>

namespace terrace {
namespace {

using PortList = std::vector<PairingPort>;
using KnownPairs = std::map<std::pair<size_t, size_t>, PairHistory>;

/// 10.SUBNET.0.1/24.
PairingPort roce(uint8_t subnet) {
  return {.gid = {0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0xFF, 0xFF, 10, subnet, 0, 1}, .subnet_bits = 120};
}
PairingPort infiniband(uint8_t subnet = 0) {
  return {.gid = {0xFE, 0x80, 0, 0, 0, 0, 0, subnet, 1, 2, 3}, .ethernet = false};
}
PairingPort as_spare(PairingPort port) {
  port.spare = true;
  return port;
}

/// A digit for each port of the client: its partner, or '-'.
std::string partners(const PortList& client, const PortList& node, KnownPairs known = {},
                     bool in_order = false) {
  const auto histories = [&known](size_t c, size_t n) { return known[{c, n}]; };
  std::string text;
  for (const auto& partner : pair_rdma_ports(client, node, histories, in_order)) {
    text += partner ? std::to_string(*partner) : "-";
  }
  return text;
}

TEST(RdmaPairing, subnets_decide_and_not_positions) {
  EXPECT_EQ(partners({roce(1), roce(2), roce(3)}, {roce(3), roce(1), roce(2)}), "120");
  EXPECT_EQ(partners({roce(9), roce(2)}, {roce(2)}), "-0");
  EXPECT_EQ(partners({infiniband(1), infiniband(2)}, {infiniband(2), infiniband(1)}), "10");
}

TEST(RdmaPairing, equal_or_routed_ports_keep_their_positions) {
  EXPECT_EQ(partners({roce(1), roce(2)}, {roce(3), roce(4)}), "01");
  EXPECT_EQ(partners({infiniband(), infiniband()}, {infiniband(), infiniband()}), "01");
}

TEST(RdmaPairing, other_link_layers_and_networks_never_pair) {
  EXPECT_EQ(partners({roce(1), infiniband()}, {infiniband(), roce(7)}), "10");
  EXPECT_EQ(partners({infiniband(1)}, {roce(1), infiniband(2)}), "-");
  PairingPort ipv6 = infiniband();
  ipv6.ethernet = true;
  EXPECT_EQ(partners({roce(1)}, {ipv6}), "-");
}

TEST(RdmaPairing, spares_serve_only_if_no_other_pair_works) {
  const PortList both = {as_spare(roce(9)), roce(1)};
  EXPECT_EQ(partners(both, both), "-1");
  EXPECT_EQ(partners(both, both, {{{1, 1}, {.broken = true}}}), "01");
  EXPECT_EQ(partners({roce(9)}, {infiniband(), as_spare(roce(9))}), "1");
}

TEST(RdmaPairing, a_failed_pair_gives_way_but_is_kept_for_a_retry) {
  const PortList two = {roce(1), roce(1)};
  EXPECT_EQ(partners({roce(1)}, two, {{{0, 0}, {.broken = true}}}), "1");
  EXPECT_EQ(
      partners({roce(1)}, two, {{{0, 0}, {.last_silence = 9}}, {{0, 1}, {.last_silence = 5}}}),
      "1");
  EXPECT_EQ(partners(two, {{.active = false}, roce(1)}), "01");
  EXPECT_EQ(partners({roce(1)}, {{.active = false}, roce(2)}), "1");
}

TEST(RdmaPairing, clients_with_one_port_spread_over_the_ports_of_the_node) {
  PortList node(4, infiniband());
  std::string all;
  for (uint64_t session = 1; session <= 8; ++session) {
    all += partners({infiniband()}, node);
    node[static_cast<size_t>(all.back() - '0')].last_paired = session;
  }
  EXPECT_EQ(all, "01230123");
  node[0].last_paired = 99;
  EXPECT_EQ(partners({infiniband()}, node, {}, true), "0") << "as earlier nodes did";
  EXPECT_EQ(partners({infiniband()}, node, {{{0, 0}, {.worked = true}}}), "0");
}

TEST(RdmaPairing, the_first_port_of_an_earlier_client_chooses_first) {
  EXPECT_EQ(partners({roce(9), roce(2)}, {roce(2)}, {}, true), "0-");
  EXPECT_EQ(partners({roce(1), roce(2)}, {roce(2), roce(1)}, {}, true), "10");
  EXPECT_EQ(partners({roce(9), infiniband()}, {as_spare(roce(9)), infiniband()}, {}, true), "01");
}

TEST(RdmaPairing, networks_are_named_as_people_write_them) {
  EXPECT_EQ(network_of(roce(7)), "RoCE 10.7.0.1/24");
  EXPECT_EQ(network_of(infiniband()), "InfiniBand fe80::/64");
}
}  // namespace
}  // namespace terrace
