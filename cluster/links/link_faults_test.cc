#include "cluster/links/link_faults.h"

#include <gtest/gtest.h>

#include "base/system/prng.h"

namespace terrace {
namespace {
using Sentences = std::vector<std::string>;

LinkFault fault_between(size_t host, size_t node,
                        LinkFault::Kind kind = LinkFault::Kind::late_loads) {
  return {kind, "h" + std::to_string(host), "n" + std::to_string(node)};
}

Sentences diagnosis_of(const std::vector<LinkFault>& faults, size_t nodes) {
  Sentences sentences;
  for (const CommonEnd& end : find_common_ends(faults, nodes)) sentences.push_back(describe(end));
  return sentences;
}

TEST(LinkFaultsTest, one_fault_names_both_ends) {
  EXPECT_EQ(diagnosis_of({fault_between(1, 2), fault_between(1, 2)}, 2),
            Sentences{"node n2 delivers too slowly to host h1: check the link between them"});
}

TEST(LinkFaultsTest, a_host_that_fails_with_most_nodes_is_the_common_end) {
  std::vector<LinkFault> faults;
  for (size_t node = 1; node < 5; ++node) {
    faults.push_back(fault_between(7, node, LinkFault::Kind::no_session));
  }
  faults[0].detail = "no route";
  EXPECT_EQ(diagnosis_of(faults, 5),
            Sentences{"host h7 has no session with 4 nodes (n1, n2, n3, ...): check the link of "
                      "that host. A client says: no route"});
}

TEST(LinkFaultsTest, two_slow_nodes_of_many_do_not_blame_the_only_host) {
  const std::vector<LinkFault> faults = {fault_between(0, 1), fault_between(0, 2)};
  EXPECT_EQ(find_common_ends(faults, 6).size(), 2u);
  EXPECT_EQ(find_common_ends(faults, 4).size(), 1u);
}

TEST(LinkFaultsTest, a_slow_rack_does_not_blame_the_few_hosts_that_use_it) {
  std::vector<LinkFault> faults;
  for (size_t host = 0; host < 2; ++host) {
    for (size_t node = 0; node < 4; ++node) faults.push_back(fault_between(host, node));
  }
  const std::vector<CommonEnd> ends = find_common_ends(faults, 32);
  ASSERT_EQ(ends.size(), 4u);
  for (const CommonEnd& end : ends) EXPECT_EQ(end.hosts.size(), 2u);
}

TEST(LinkFaultsTest, faults_of_different_kinds_do_not_add_up) {
  const std::vector<LinkFault> faults = {fault_between(0, 1),
                                         fault_between(0, 2, LinkFault::Kind::late_saves)};
  EXPECT_EQ(find_common_ends(faults, 2).size(), 2u);
}

TEST(LinkFaultsTest, finds_exactly_the_bad_hosts_and_nodes_among_a_thousand) {
  constexpr size_t kFleet = 1000, kBad = 5, kUsedPercent = 6;
  for (uint64_t seed = 0; seed < 10; ++seed) {
    Prng random(seed);
    std::vector<LinkFault> faults;
    for (size_t bad = 0; bad < kBad; ++bad) {
      for (size_t other = 0; other < kFleet; ++other) {
        if (random.chance(kUsedPercent)) faults.push_back(fault_between(bad, other));
        if (random.chance(kUsedPercent)) faults.push_back(fault_between(other, bad));
      }
    }
    Sentences blamed;
    for (const CommonEnd& end : find_common_ends(faults, kFleet)) {
      blamed.push_back(end.nodes.size() > 1 ? end.hosts[0] : end.nodes[0]);
    }
    EXPECT_EQ(blamed, (Sentences{"h0", "h1", "h2", "h3", "h4", "n0", "n1", "n2", "n3", "n4"}))
        << seed;
  }
}
}  // namespace
}  // namespace terrace
