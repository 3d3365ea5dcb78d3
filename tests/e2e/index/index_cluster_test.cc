// Goal: clients learn the index services from the cluster view, scopes spread over them, and a dead
// service costs only its own scopes. Method: a controller, four nodes and three services, all real.
#include <map>
#include <optional>
#include <set>

#include "base/clock.h"
#include "tests/e2e/index/index_rig.h"
#include "tests/e2e/reserved_port.h"

namespace terrace::e2e {
namespace {

class IndexClusterTest : public ::testing::Test {
 protected:
  static constexpr uint64_t kScopes = 60;

  /// Without `service` the node has one inside.
  std::unique_ptr<NodeProcess> join(const std::string& name, const std::string& service,
                                    uint16_t port = 0) {
    return std::make_unique<NodeProcess>(std::vector<std::string>{
        "--join", controller_.endpoint(), "--dram-bytes", "8MiB", "--node-id", name,
        "--index=" + service, "--control-port", std::to_string(port)});
  }
  static std::string scope(uint64_t number) { return "scope-" + std::to_string(number); }
  /// Whether the scopes come to go to exactly these services.
  static bool spread_over(IndexClient* index, const std::set<std::string>& services) {
    return holds_within(seconds(30), [&] {
      std::set<std::string> used;
      for (uint64_t i = 0; i < kScopes; ++i) {
        const auto service = index->service_of("unused-" + scope(i));
        used.insert(service.ok() ? *service : "");
      }
      return used == services;
    });
  }

  const DevController controller_;
};

TEST_F(IndexClusterTest, scopes_spread_and_a_dead_service_costs_only_its_own) {
  const ScratchDirectory scratch;
  const ReservedPort port;
  const std::vector<std::string> flags = {"--data-directory", scratch.path(), "--control-port",
                                          port.text()};
  std::optional<IndexProcess> mortal(flags);
  const IndexProcess other;
  const std::string dying = mortal->endpoint();
  const auto a = join("a", dying), b = join("b", dying), c = join("c", other.endpoint());
  const auto d = join("d", "");
  TestClient client(a->endpoint(), 1 << 20);
  const auto index = *IndexClient::open(TestClient::config(a->endpoint()), &client.sdk());
  ASSERT_TRUE(spread_over(index.get(), {dying, other.endpoint(), d->endpoint()}));

  std::vector<std::string> homes;
  std::map<std::string, double> scopes;
  for (uint64_t i = 0; i < kScopes; ++i) {
    ASSERT_TRUE(add_ids(index.get(), scope(i), i).ok());
    homes.push_back(*index->service_of(scope(i), kIndexPatience));
    ++scopes[homes.back()];
  }
  for (const NodeProcess* service : std::vector<const NodeProcess*>{&*mortal, &other, d.get()}) {
    EXPECT_EQ(service->metric("terrace_vectors_scopes"), scopes[service->endpoint()]);
    EXPECT_GE(scopes[service->endpoint()], 3);  // 20 expected; the ports differ from run to run
  }
  EXPECT_EQ(a->metric("terrace_vectors_calls_total"), -1);

  mortal.reset();
  for (uint64_t i = 0; i < kScopes; ++i) {
    EXPECT_EQ(find_id(index.get(), scope(i), i),
              homes[i] == dying ? StatusCode::kUnavailable : StatusCode::kOk);
  }
  EXPECT_EQ(put_surely(&client, "object", 1), StatusCode::kOk);

  mortal.emplace(flags);
  for (uint64_t i = 0; i < kScopes; ++i) {
    ASSERT_TRUE(holds_within(seconds(30),
                             [&] { return find_id(index.get(), scope(i), i) == StatusCode::kOk; }));
  }
}

TEST_F(IndexClusterTest, clients_follow_a_node_that_names_another_service) {
  const IndexProcess before, after;
  const auto a = join("a", before.endpoint());
  const ReservedPort port;
  auto b = join("b", before.endpoint(), port.number());
  TestClient client(a->endpoint(), 1 << 20);
  const auto index = *IndexClient::open(TestClient::config(a->endpoint()), &client.sdk());
  ASSERT_TRUE(holds_within(seconds(30), [&] { return client.sdk().nodes().size() == 2; }));
  for (uint64_t i = 0; i < kScopes; ++i) ASSERT_TRUE(add_ids(index.get(), scope(i), i).ok());

  const double epoch = a->metric("terrace_cluster_epoch");
  b.reset();
  b = join("b", after.endpoint(), port.number());
  ASSERT_TRUE(spread_over(index.get(), {before.endpoint(), after.endpoint()}));
  EXPECT_TRUE(
      holds_within(seconds(30), [&] { return a->metric("terrace_cluster_epoch") > epoch; }));
  for (uint64_t i = 0; i < kScopes; ++i) {
    EXPECT_EQ(find_id(index.get(), scope(i), i), StatusCode::kOk);
  }
}

TEST_F(IndexClusterTest, nodes_of_a_fixed_list_name_their_services_too) {
  const IndexProcess service;
  const NodeProcess naming({"--dram-bytes", "8MiB", "--index", service.endpoint()});
  const NodeProcess own({"--dram-bytes", "8MiB"});
  TestClient client(std::vector<std::string>{naming.endpoint(), own.endpoint()}, 1 << 20);
  const auto index = *IndexClient::open(TestClient::config(own.endpoint()), &client.sdk());
  EXPECT_TRUE(spread_over(index.get(), {service.endpoint(), own.endpoint()}));
}
}  // namespace
}  // namespace terrace::e2e
