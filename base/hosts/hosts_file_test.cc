#include "base/hosts/hosts_file.h"

#include <gtest/gtest.h>

namespace terrace {
namespace {

TEST(HostsFileTest, a_host_gets_all_its_addresses_and_no_others) {
  constexpr char kHosts[] =
      "# 10.0.0.9 cache-1\n10.0.0.1\tCache-1 alias\r\n10.0.0.2 cache-10 # cache-1\n"
      "10.0.0.3 both\nfd00::3 both\nnonsense broken\n10.0.0.4 cache-1";
  EXPECT_EQ(grpc_target_in(kHosts, "cache-1", 7), "ipv4:10.0.0.1:7,10.0.0.4:7");
  EXPECT_EQ(grpc_target_in(kHosts, "ALIAS", 7), "ipv4:10.0.0.1:7");
  EXPECT_EQ(grpc_target_in(kHosts, "both", 7), "ipv6:[::ffff:10.0.0.3]:7,[fd00::3]:7");
  for (const char* absent : {"cache", "broken", "10.0.0.1"}) {
    EXPECT_EQ(grpc_target_in(kHosts, absent, 7), "") << absent;
  }
}
}  // namespace
}  // namespace terrace
