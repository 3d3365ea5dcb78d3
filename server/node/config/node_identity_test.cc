// Goal: a node that joins has a name of its own and an address that clients can use, or a message
// names the option. Method: command lines in, names and messages out.
#include "server/node/config/node_identity.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <array>

namespace terrace {
namespace {

StatusOr<NodeConfig> joining_config(std::vector<const char*> flags) {
  flags.insert(flags.begin(), {"terraced", "--dev", "--join=localhost"});
  std::string help;
  return parse_command_line(static_cast<int>(flags.size()), flags.data(), &help);
}

std::string joining_name(std::vector<const char*> flags) {
  const StatusOr<NodeConfig> config = joining_config(std::move(flags));
  return config.ok() ? config->node_id : config.status().message();
}

TEST(NodeIdentityTest, the_default_name_is_the_advertised_endpoint) {
  std::array<char, 256> host{};
  ASSERT_EQ(::gethostname(host.data(), host.size() - 1), 0);
  EXPECT_EQ(joining_name({"--listen-host=0.0.0.0"}), std::string(host.data()) + ":7410");
  EXPECT_EQ(joining_name({"--listen-host=::"}), std::string(host.data()) + ":7410");
  EXPECT_EQ(joining_name({"--listen-host=10.0.0.7", "--control-port=8"}), "10.0.0.7:8");
  EXPECT_EQ(joining_name({"--listen-host=[fd00::7]"}), "[fd00::7]:7410");
  EXPECT_EQ(joining_name({"--advertise=cache-1"}), "cache-1:7410");
  EXPECT_EQ(joining_name({"--advertise=cache-1:9", "--control-port=0"}), "cache-1:9");
  EXPECT_EQ(joining_name({"--node-id=node-0"}), "node-0");
  EXPECT_EQ(joining_name({"--join="}), "node-0");
}

TEST(NodeIdentityTest, with_a_free_port_the_data_directory_names_the_node) {
  const auto name = [](const char* directory) {
    return joining_name({"--control-port=0", "--nvme-bytes=64MiB", directory});
  };
  EXPECT_EQ(name("--data-directory=/a"), name("--data-directory=/a/"));
  EXPECT_NE(name("--data-directory=/a"), name("--data-directory=/b"));
  EXPECT_NE(joining_name({"--control-port=0"}), joining_name({"--control-port=0"}));
}

TEST(NodeIdentityTest, a_controller_has_a_default_port) {
  const auto config = joining_config({"--listen-host=::", "--join=a, b:1,fd00::1"});
  ASSERT_TRUE(config.ok());
  EXPECT_EQ(joined_controllers(*config),
            (std::vector<std::string>{"a:7413", "b:1", "[fd00::1]:7413"}));
}

TEST(NodeIdentityTest, an_index_service_has_a_default_port_and_is_as_reachable_as_the_node) {
  EXPECT_EQ(named_index_endpoint(*joining_config({"--index=fd00::1"})), "[fd00::1]:7416");
  EXPECT_EQ(named_index_endpoint(*joining_config({"--index=localhost:1"})), "localhost:1");
  EXPECT_TRUE(joining_name({"--index=localhost", "--advertise=cache-1"}).starts_with("index="));
}

TEST(NodeIdentityTest, a_wrong_value_is_refused_with_its_option) {
  for (const std::string flag :
       {"join=,", "join=a:0", "join=http://a:1", "advertise=0.0.0.0", "advertise=a:0",
        "advertise=a,b", "weight=-1", "weight=nan", "weight=inf", "weight=1,5",
        "weight=", "failure-domain=a\nb", "node-id=a\tb", "index=a,b", "index=a:0", "index=0.0.0.0",
        "index=http://a"}) {
    const auto config = joining_config({("--" + flag).c_str()});
    ASSERT_EQ(config.status().code(), StatusCode::kInvalidArgument) << flag;
    EXPECT_TRUE(config.status().message().starts_with(flag.substr(0, flag.find('='))))
        << config.status().message();
  }
  EXPECT_TRUE(joining_name({"--join=controller"}).starts_with("listen-host="));
  EXPECT_EQ(joining_name({"--join=controller", "--advertise=127.0.0.1"}), "127.0.0.1:7410");
}

TEST(NodeIdentityTest, a_weight_with_a_point_reads_back) {
  NodeConfig config, again;
  ASSERT_TRUE(apply_toml("weight = 0.1\n", "node.toml", &config).ok());
  ASSERT_TRUE(apply_toml(to_toml(config), "node.toml", &again).ok());
  EXPECT_EQ(again.weight, 0.1);
}
}  // namespace
}  // namespace terrace
