// Goal: the printed configuration can be read back, and every error names its option. Method:
// compares text in and text out.
#include <gtest/gtest.h>

#include "server/node/config/config.h"
#include "server/node/config/open_accelerator.h"

namespace terrace {
namespace {

Status apply_text(const std::string& text, NodeConfig* config) {
  TERRACE_RETURN_IF_ERROR(apply_toml(text, "node.toml", config));
  return config->validate();
}

TEST(NodeConfigTest, printed_configuration_reads_back) {
  NodeConfig config;
  config.dev = true;
  ASSERT_TRUE(apply_text("node_id = \"n\"\nwire_window_bytes = 4194304\n"
                         "[[tenant]]\nname = \"batch\"\nbytes_per_s_max = 500000000\n",
                         &config)
                  .ok());
  EXPECT_EQ(config.wire_window_bytes, 4194304u);
  ASSERT_EQ(config.tenants.size(), 1u);
  EXPECT_EQ(config.tenants[0].name, "batch");
  EXPECT_EQ(config.tenants[0].limit, 500000000u);
  NodeConfig again;
  ASSERT_TRUE(apply_text(to_toml(config), &again).ok());
  EXPECT_EQ(to_toml(again), to_toml(config));
}

TEST(NodeConfigTest, the_options_of_transports_are_in_the_file) {
  NodeConfig config;
  ASSERT_TRUE(apply_text("dev = true\nrdma_devices = '^=mlx5_1, mlx5_2'\nrdma_gid_index = 3\n"
                         "tcp_zero_copy = false\nshm_stall_timeout_ms = '1min'",
                         &config)
                  .ok());
  NodeConfig again;
  ASSERT_TRUE(apply_text(to_toml(config), &again).ok());
  EXPECT_EQ(again.transports.rdma.devices, (std::vector<std::string>{"^=mlx5_1", "mlx5_2"}));
  EXPECT_EQ(again.transports.rdma.gid_index, 3);
  EXPECT_FALSE(again.transports.tcp.zero_copy);
  EXPECT_EQ(again.transports.shm.stall_timeout, seconds(60));
  const std::string said = apply_text("rdma_traffic_class = 256", &config).message();
  EXPECT_NE(said.find("rdma-traffic-class=\"256\": want a whole number from 0 to 255"),
            std::string::npos)
      << said;
}

TEST(NodeConfigTest, choices_have_any_letter_case) {
  NodeConfig config;
  ASSERT_TRUE(
      apply_text("policy = 'LRU'\nwarm_restart = 'Off'\nhbm_device = 'CUDA:1'\ndev = 'True'",
                 &config)
          .ok());
  EXPECT_EQ(config.store.policy, PolicyKind::lru);
  EXPECT_EQ(config.warm_restart, "off");
  EXPECT_EQ(config.hbm_device, "cuda:1");
  EXPECT_TRUE(config.dev);
}

TEST(NodeConfigTest, nan_and_inf_are_no_numbers) {
  for (const char* option :
       {"dram_bytes", "sessions_max", "lease_max_ms", "nvme_trim_interval_hours",
        "[[tenant]]\nname = 'a'\nbytes_per_s_max"}) {
    for (const char* value : {"nan", "inf", "-inf", "1e300", "'nan'", "'inf'"}) {
      NodeConfig config;
      const Status refused = apply_toml(std::string(option) + " = " + value, "n", &config);
      EXPECT_NE(refused.message().find("want"), std::string::npos) << option << " = " << value;
    }
  }
}

TEST(NodeConfigTest, only_dots_outside_strings_and_comments_are_limited) {
  const std::string dots(300, '.');
  std::string key = "a";
  for (int i = 0; i < 200'000; ++i) key += ".a";
  for (const std::string& value :
       {"'" + dots + "\\'", "\"\\\"#" + dots + "\"", "'''\n'" + dots + "''''",
        R"("""\""")" + dots + R"(""""")", "'' # it's " + dots}) {
    NodeConfig config;
    const std::string line = "node_id = " + value + "\n";
    EXPECT_TRUE(apply_toml(line, "n", &config).ok()) << value;
    for (const std::string& deep : {key + " = 1", "[" + key + "]", "b = {" + key + " = 1}"}) {
      EXPECT_NE(apply_toml(line + deep, "n", &config).message().find("more than 256 dots"),
                std::string::npos)
          << value;
    }
  }
}

TEST(NodeConfigTest, errors_name_their_option) {
  const auto message = [](const std::string& text) {
    NodeConfig config;
    config.dev = true;
    const Status status = apply_text(text, &config);
    EXPECT_EQ(status.code(), StatusCode::kInvalidArgument) << text;
    return std::string(status.message());
  };
  EXPECT_NE(message("\npolicy\u00a0= 'lru'").find("no-break space"), std::string::npos);
  EXPECT_NE(message("policy = \u201clru\u201d").find("curly quotes"), std::string::npos);
  EXPECT_NE(message("wire_window_bytes = 1000").find("wire-window-bytes=1000"), std::string::npos);
  EXPECT_NE(message("[[tenant]]\nname = \"t\"").find("bytes_per_s_max"), std::string::npos);
  EXPECT_NE(message("[[tenant]]\nname = \"t\"\nbytes_per_s_max = -5").find("\"t\""),
            std::string::npos);
  EXPECT_NE(message("tenant = [1]").find("table"), std::string::npos);
  EXPECT_NE(message("cpus = \"3-1\"").find("cpus: cpu list \"3-1\""), std::string::npos);
  EXPECT_NE(message("poll_us = 1000001").find("poll-us=1000001"), std::string::npos);
  EXPECT_NE(message("warm_restart = \"sometimes\"").find("off, keeper"), std::string::npos);
  EXPECT_NE(message("warm_restart = \"keeper\"").find("data-directory"), std::string::npos);
  EXPECT_NE(message("keeper_linger_s = 0").find("keeper-linger-s"), std::string::npos);
  EXPECT_NE(message("shared_directory = \"/x\"").find("shared_bytes_max"), std::string::npos);
  EXPECT_NE(message("shared_directory = \"/x\"\nshared_bytes_max = 2000000\nshared_threads = 0")
                .find("shared_threads"),
            std::string::npos);
  const std::string bucket = "shared_s3 = \"http://h/bucket\"\nshared_bytes_max = 2000000\n";
  EXPECT_NE(message("shared_s3 = \"s3://bucket\"").find("http"), std::string::npos);
  EXPECT_NE(message(bucket + "shared_directory = \"/x\"").find("not two"), std::string::npos);
  EXPECT_NE(message(bucket + "shared_timeout_ms = 900").find("shared_timeout_ms"),
            std::string::npos);
  EXPECT_NE(message(bucket + "shared_generate_lease_ms = 2999").find("shared_generate_lease_ms"),
            std::string::npos);
  EXPECT_NE(message("shared_s3_ca_file = \"/x\"").find("shared_s3"), std::string::npos);
  EXPECT_NE(message("uses_period_s = 86401").find("uses_period_s"), std::string::npos);
  EXPECT_NE(message("nvme_trim_interval_hours = 8761").find("nvme_trim_interval_hours"),
            std::string::npos);
  EXPECT_NE(message("hbm_tenant = \"t\"").find("hbm-bytes"), std::string::npos);
  EXPECT_NE(message("hbm_tenant = \"t\"\nhbm_bytes = 2097152\nshm = false").find("without shm"),
            std::string::npos);
  EXPECT_NE(message("hbm_bytes = 1048576").find("2 MiB"), std::string::npos);
  EXPECT_NE(message("namespaces_per_tenant_max = 0").find("namespaces-per-tenant-max=0: 1 to"),
            std::string::npos);
  EXPECT_NE(message("namespaces_per_tenant_max = 65537").find("65536"), std::string::npos);
  EXPECT_NE(message("surprise = 1").find("surprise"), std::string::npos);
  EXPECT_NE(message("fetch_window_bytes = 1").find("fetch-window-bytes"), std::string::npos);
}

const std::string kDigest(64, 'a');
TEST(NodeConfigTest, a_tenant_may_have_only_a_maximum_age) {
  const auto table = [](const char* age) {
    return std::string("dev = true\n[[tenant]]\nname = 'a'\nmax_age = ") + age;
  };
  for (const char* age : {"'30d'", "\"720 h\"", "2592000"}) {
    NodeConfig config, again;
    ASSERT_TRUE(apply_text(table(age), &config).ok()) << age;
    ASSERT_TRUE(apply_text(to_toml(config), &again).ok()) << age;
    EXPECT_EQ(again.tenants.at(0).max_age, std::chrono::days(30));
  }
  for (const char* age : {"0", "-1", "'soon'", "true", "'4000d'"}) {
    NodeConfig config;
    EXPECT_NE(apply_text(table(age), &config).message().find("max_age"), std::string::npos) << age;
  }
}

const std::string kToken = "[[token]]\ntenant = \"batch\"\nsha256 = \"" + kDigest + "\"\n";

TEST(NodeConfigTest, tables_refuse_what_they_would_ignore) {
  const std::string tenant = "[[tenant]]\nname = \"batch\"\nbytes_per_s_max = 2000000\n";
  const std::pair<std::string, const char*> cases[] = {
      {kToken + "admn = true",
       "node.toml:4: [[token]] has no admn, only tenant, sha256, admin, any_tenant; did "
       "you mean admin?"},
      {kToken + "admin = \"true\"", "node.toml:4: [[token]] admin: want true or false"},
      {kToken + "dram_bytes = 1", "node.toml:4: [[token]] has no dram_bytes: put this option"},
      {"[[token]]\ntenant = 5", "node.toml:2: [[token]] tenant: want text"},
      {"[token]\ntenant = \"a\"", "node.toml:1: token: want a table that begins with [[token]]"},
      {kToken + "[[token]]\ntenant = \"other\"\nsha256 = \"" + kDigest + "\"",
       "node.toml:4: [[token]] of tenant \"other\": node.toml:1 has the same token"},
      {kToken + tenant + tenant, "node.toml:7: [[tenant]] \"batch\": node.toml:4 has it already"},
      {kToken + "[[tenant]]\nname = \"batch\"\nbytes_per_s_max = \"fast\"",
       "node.toml:6: [[tenant]] bytes_per_s_max: want bytes"},
      {"\ndram_byte = 1", "node.toml:2: unknown option dram_byte; did you mean dram_bytes?"},
      {"\ndram_bytes = 1.5", "node.toml:2: dram_bytes: want text in quotes, a whole number"},
      {"dram_bytes = \"64XB\"", "node.toml:1: dram-bytes=\"64XB\": want bytes, as 65536, 64KiB"},
      {"dram_bytes = -1", "node.toml:1: dram-bytes=-1 is negative; want bytes"},
      {"drain_timeout_ms = \"soon\"", "node.toml:1: drain-timeout-ms=\"soon\": want a time"}};
  for (const auto& [text, says] : cases) {
    NodeConfig config;
    const Status refused = apply_text(text, &config);
    EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument) << text;
    EXPECT_EQ(refused.message().rfind(says, 0), 0u) << refused.message();
  }
}

TEST(NodeConfigTest, warns_of_a_cap_that_caps_no_client) {
  NodeConfig config;
  const std::string tenant = "[[tenant]]\nname = \"bach\"\nbytes_per_s_max = 2000000\n";
  ASSERT_TRUE(apply_text(kToken + tenant, &config).ok());
  ASSERT_EQ(config.warnings().size(), 1u);
  EXPECT_EQ(
      config.warnings()[0],
      "node.toml:4: [[tenant]] \"bach\" caps no client: no [[token]] has this tenant; did you "
      "mean batch?");
  config.dev = true;  // every client may name any tenant
  EXPECT_TRUE(config.warnings().empty());
}

TEST(NodeConfigTest, a_token_in_place_of_its_digest_is_not_repeated) {
  for (const char* line : {"sha256 = \"hush\"", "sha256 = hush", "sha256 = \"hush", "hush",
                           "sha256 = 0hush", "sha256 = thush"}) {
    NodeConfig config;
    const Status refused = apply_text("[[token]]\ntenant = \"a\"\n" + std::string(line), &config);
    EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument) << line;
    EXPECT_EQ(refused.message().find("hush"), std::string::npos) << refused.message();
  }
}

TEST(NodeConfigTest, released_spellings_keep_their_meaning) {
  NodeConfig config;
  ASSERT_TRUE(apply_text("control_port = \"7000\"\nmetrics = \"false\"\nobjects_max = \"1MiB\"\n" +
                             kToken + "admin = 1\n" + kToken + "admin = 1\n" +
                             "[[tenant]]\nname = \"batch\"\nbytes_per_s_max = 5e8\n",
                         &config)
                  .ok());
  EXPECT_EQ(config.control_port, 7000);
  EXPECT_FALSE(config.metrics);
  EXPECT_EQ(config.store.objects_max, 1u << 20);
  ASSERT_EQ(config.tokens.size(), 1u);
  EXPECT_TRUE(config.tokens[0].admin);
  EXPECT_EQ(config.tenants.at(0).limit, 500'000'000u);
  NodeConfig open;  // where every client may name any tenant, a cap needs no token
  EXPECT_TRUE(
      apply_text("dev = true\n[[tenant]]\nname = \"x\"\nbytes_per_s_max = \"2MB\"", &open).ok());
  EXPECT_EQ(open.tenants.at(0).limit, 2 * kMiB);
}

TEST(NodeConfigTest, sizes_and_times_have_one_grammar) {
  NodeConfig config;
  config.dev = true;
  ASSERT_TRUE(apply_text("dram_bytes = \"1.5 GiB\"\nstaging_bytes = \"64m\"\n"
                         "drain_timeout_ms = \"20s\"\nkeeper_linger_s = \"5min\"\n"
                         "nvme_write_budget_gib_per_day = \"2TiB\"\n"
                         "nvme_trim_interval_hours = \"2d\"",
                         &config)
                  .ok());
  EXPECT_EQ(config.store.dram_bytes, 1536 * kMiB);
  EXPECT_EQ(config.store.staging_bytes, 64 * kMiB);
  EXPECT_EQ(config.drain_timeout, std::chrono::seconds(20));
  EXPECT_EQ(config.keeper_linger, std::chrono::minutes(5));
  EXPECT_EQ(config.store.nvme_write_budget_gib_per_day, 2048u);
  EXPECT_EQ(config.store.nvme_trim_interval_hours, 48u);
}

TEST(NodeConfigTest, any_text_is_printed_as_toml) {
  NodeConfig config;
  config.dev = true;
  config.node_id = "a\"b\\c\x1b[31m\n\xc3\xbc\xe2\x80\xae";
  const std::string toml = to_toml(config);
  EXPECT_EQ(toml.find('\x1b'), std::string::npos);
  EXPECT_EQ(toml.find("\xe2\x80\xae"), std::string::npos);
  NodeConfig again;
  ASSERT_TRUE(apply_text(toml, &again).ok());
  EXPECT_EQ(again.node_id, config.node_id);
}

TEST(NodeConfigTest, limits_that_are_not_set_follow_the_machine_and_the_tiers) {
  constexpr uint64_t kDrives = 60'000'000'000'000, kBlockOf70B = 644 * kKiB;
  NodeConfig large, set;
  large.store.data_file = "a,b,c,d,e,f,g,h";
  large.size_for(32);
  EXPECT_GE(large.store.objects_limit(kDrives, 256 * kGiB), kDrives / kBlockOf70B);
  EXPECT_EQ(large.store.objects_limit(kDrives, 16 * kGiB), 20'000'000u) << "enough for runs";
  EXPECT_EQ(large.store.staging_size(), 512 * kMiB);
  EXPECT_EQ(large.wire_window_bytes, kGiB);
  set.store.objects_max = 7;
  set.wire_window_bytes = 2 * kMiB;
  set.size_for(32);
  EXPECT_EQ(set.store.objects_limit(kDrives, 256 * kGiB), 7u);
  EXPECT_EQ(set.wire_window_bytes, 2 * kMiB);
}

TEST(NodeConfigTest, tokens_are_required_without_dev) {
  NodeConfig config;
  EXPECT_EQ(config.validate().code(), StatusCode::kInvalidArgument);
}

TEST(NodeConfigTest, missing_devices_are_refused_with_a_reason) {
  for (const char* const device : {"cuda:", "tpu:0", "cuda:-1", "cuda:1x", "cuda:99999", ""}) {
    NodeConfig config;
    config.dev = true;
    config.hbm_device = device;
    const Status refused = config.validate();
    EXPECT_EQ(refused.code(), StatusCode::kInvalidArgument) << device;
    EXPECT_NE(refused.message().find("hbm-device=\"" + std::string(device)), std::string::npos);
  }
  const auto gone = open_accelerator("cuda:99");  // no CUDA, no driver, or no such GPU
  ASSERT_FALSE(gone.ok());
  EXPECT_NE(gone.status().message().find("hbm-device=cuda:99"), std::string::npos);
  EXPECT_TRUE(open_accelerator("host").ok());
}
}  // namespace
}  // namespace terrace
