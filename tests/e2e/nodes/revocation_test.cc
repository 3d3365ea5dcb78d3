// Goal: the sessions of a token end with it, and no others. Method: a real node whose file changes
// under running clients.
#include <sys/stat.h>
#include <unistd.h>

#include <fstream>

#include "base/identity.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

constexpr uid_t kNobody = 65534;
using Revocation = OverEachPath;

TEST_P(Revocation, a_removed_token_reads_and_stores_nothing_after_ten_seconds) {
  const bool maps = GetParam() == DataPath::shm;
  if (maps && ::geteuid() != 0) GTEST_SKIP() << "needs root, to run the node as another user";
  const ScratchDirectory scratch;
  ASSERT_EQ(::chmod(scratch.path().c_str(), 0755), 0);
  const std::string file = scratch.path() + "/node.toml";
  const auto allow = [&](std::initializer_list<const char*> tokens) {
    std::ofstream out(file);
    for (const char* token : tokens) {
      out << "[[token]]\ntenant = 'default'\nsha256 = '" << sha256(token).hex() << "'\n";
    }
  };
  allow({"old", "new"});
  const NodeProcess node(
      {"--dev=false", "--config", file, "--dram-bytes", "32MiB", "--slab-bytes", "8MiB"}, [maps] {
        if (maps && ::setuid(kNobody) != 0) ::_exit(1);
      });
  const auto config_with = [&](const char* token) {
    ClientConfig config = TestClient::config(node.endpoint());
    config.token = token;
    config.data_path = GetParam();
    return config;
  };
  TestClient revoked(config_with("old"), kMiB), kept(config_with("new"), kMiB);
  ASSERT_EQ(put_surely(&revoked, "a", 100'000), StatusCode::kOk);
  ASSERT_EQ(revoked.fetch("a", 100'000), StatusCode::kOk);
  allow({"new"});
  ASSERT_TRUE(holds_within(seconds(10), [&] { return !revoked.sdk().nodes()[0].up; }));
  EXPECT_NE(revoked.fetch("a", 100'000), StatusCode::kOk);
  EXPECT_NE(revoked.put("b", 100, Durability::memory), StatusCode::kOk);
  EXPECT_EQ(node.metric("terrace_server_sessions_revoked_total"), 1);
  if (maps) {
    EXPECT_TRUE(holds_within(
        seconds(10), [&] { return node.metric("terrace_storage_slabs_replaced_total") > 0; }));
  }
  EXPECT_EQ(kept.fetch("a", 100'000), StatusCode::kOk);
  EXPECT_EQ(kept.sdk().statistics().reconnects, 0u);
}

INSTANTIATE_TEST_SUITE_P(Paths, Revocation, ::testing::Values(DataPath::tcp, DataPath::shm),
                         name_of_path);
}  // namespace
}  // namespace terrace::e2e
