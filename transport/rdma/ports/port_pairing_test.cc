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

PairingPort on_rail(size_t index, size_t count) {
  PairingPort port = infiniband();
  port.rail = {static_cast<uint8_t>(index), static_cast<uint8_t>(count)};
  return port;
}

TEST(RdmaPairing, the_ranks_of_a_host_divide_any_ports_of_a_node_evenly) {
  for (unsigned used = 1; used < 256; ++used) {
    PortList node;
    for (size_t rail = 0; rail < 8; ++rail) {
      if ((used >> rail & 1) != 0) node.push_back(on_rail(rail, 8));
    }
    for (const size_t ranks : {2u, 4u, 8u, 16u}) {
      std::map<std::string, size_t> sharing;
      for (size_t rank = 0; rank < ranks; ++rank) {
        ASSERT_LE(++sharing[partners({on_rail(rank, ranks)}, node)],
                  (ranks + node.size() - 1) / node.size())
            << used << " " << ranks;
      }
    }
  }
}

TEST(RdmaPairing, hosts_with_few_rails_use_all_ports_of_the_node) {
  for (const auto& [rails, wanted] : {std::pair(1u, "0123"), {2u, "0202"}}) {
    PortList node = {on_rail(0, 4), on_rail(1, 4), on_rail(2, 4), on_rail(3, 4)};
    std::string all;
    for (uint64_t host = 1; host <= 4; ++host) {
      all += partners({on_rail(0, rails)}, node);
      node[static_cast<size_t>(all.back() - '0')].last_paired = host;
    }
    EXPECT_EQ(all, wanted);
  }
}

TEST(RdmaPairing, a_rank_leaves_its_rail_only_for_a_failure) {
  const PortList rank = {on_rail(1, 2)}, node = {on_rail(0, 2), on_rail(1, 2)};
  EXPECT_EQ(partners(rank, node, {{{0, 1}, {.broken = true}}}), "0");
  EXPECT_EQ(partners(rank, node, {{{0, 0}, {.worked = true}}, {{0, 1}, {.doubted = true}}}), "0");
  EXPECT_EQ(partners(rank, node, {{{0, 0}, {.worked = true}}}), "1");
  EXPECT_EQ(partners({on_rail(9, 2)}, node), "0") << "an invalid rail is none";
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
