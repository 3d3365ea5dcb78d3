// Goal: the index service keeps what it acknowledged, separates tenants, and names what it refuses.
// Method: the SDK and plain gRPC against the real programs.
#include <grpcpp/grpcpp.h>
#include <signal.h>
#include <sys/resource.h>
#include <sys/wait.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <thread>

#include "base/clock.h"
#include "base/identity.h"
#include "proto/index.grpc.pb.h"
#include "tests/certificates.h"
#include "tests/e2e/index/index_rig.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e {
namespace {

/// Kills the server three times while it gets adds. `start` starts it on the same directory.
template <class Start>
void expect_adds_survive_kills(const Start& start) {
  constexpr uint64_t kBatch = 5;
  std::vector<uint64_t> acknowledged;  // the first id of each request
  uint64_t next = 0;
  for (uint64_t round = 0; round <= 3; ++round) {
    const auto server = start();
    const auto index = index_at(*server);
    for (const uint64_t first : acknowledged) {
      ASSERT_EQ(find_id(index.get(), "s", first + round), StatusCode::kOk) << first;
    }
    if (round > 0) {  // of each request that got no answer, all entries are there or none
      const auto entries = static_cast<uint64_t>(server->metric("terrace_vectors_entries"));
      EXPECT_EQ(entries % kBatch, 0u);
      EXPECT_GE(entries, acknowledged.size() * kBatch);
      EXPECT_LE(entries, next);
    }
    if (round == 3) break;
    std::atomic<size_t> answers{0};
    std::thread writer([&] {
      for (bool up = true; up; next += kBatch) {
        up = add_ids(index.get(), "s", next, kBatch).ok();
        if (up) acknowledged.push_back(next);
        ++answers;
      }
    });
    EXPECT_TRUE(holds_within(seconds(60), [&] { return answers >= 20; }));
    server->kill();
    writer.join();
  }
  EXPECT_GE(acknowledged.size(), 60u);
}

TEST(IndexServiceTest, acknowledged_entries_survive_a_kill) {
  const ScratchDirectory scratch;
  expect_adds_survive_kills([&] {
    return std::make_unique<IndexProcess>(
        std::vector<std::string>{"--data-directory", scratch.path()});
  });
}

TEST(IndexServiceTest, those_in_a_dev_node_survive_too) {
  const ScratchDirectory scratch;
  expect_adds_survive_kills([&] {
    return std::make_unique<NodeProcess>(std::vector<std::string>{
        "--data-directory", scratch.path(), "--nvme-bytes", "64MiB", "--dram-bytes", "8MiB"});
  });
}

TEST(IndexServiceTest, a_dev_node_serves_objects_also_if_its_index_cannot_start) {
  const ScratchDirectory scratch;
  const std::vector<std::string> flags = {
      "--data-directory", scratch.path(), "--nvme-bytes", "64MiB", "--dram-bytes", "8MiB"};
  for (const StatusCode expected : {StatusCode::kOk, StatusCode::kFailedPrecondition}) {
    {
      const NodeProcess node(flags);
      TestClient client(node.endpoint(), 1 << 20);
      EXPECT_EQ(put_surely(&client, std::to_string(node.pid()), 1), StatusCode::kOk);
      const auto index = IndexClient::open(TestClient::config(node.endpoint()), &client.sdk());
      EXPECT_EQ(add_ids(index->get(), "s", 1).code(), expected);
    }
    ASSERT_GT(std::filesystem::remove_all(scratch.path() + "/vectors"), 0u);
    std::ofstream(scratch.path() + "/vectors") << "no directory";
  }
}

/// A service that needs tokens. The token of each tenant is its name.
class IndexTenantsTest : public ::testing::Test {
 protected:
  static std::string token_table(const std::string& tenant) {
    return "[[token]]\ntenant = \"" + tenant + "\"\nsha256 = \"" + sha256(tenant).hex() + "\"\n";
  }
  void write(const std::string& text) {
    std::ofstream(file_ + ".new") << text;
    std::filesystem::rename(file_ + ".new", file_);
  }
  void start(const std::string& text) {
    write(text);
    service_ = std::make_unique<IndexProcess>(std::vector<std::string>{
        "--dev=false", "--config", file_, "--data-directory", scratch_.path() + "/data"});
  }
  std::unique_ptr<IndexClient> as(const std::string& tenant, const std::string& token) {
    ClientConfig config;
    config.tenant = tenant;
    config.token = token;
    return index_at(*service_, config);
  }
  double of_tenant(const std::string& metric, const std::string& tenant) {
    return service_->metric("terrace_vectors_" + metric + "{tenant=\"" + tenant + "\"}");
  }

  const ScratchDirectory scratch_;
  const std::string file_ = scratch_.path() + "/index.toml";
  std::unique_ptr<IndexProcess> service_;
};

TEST_F(IndexTenantsTest, no_call_reaches_the_entries_of_another_tenant) {
  start(token_table("a") + token_table("b") + token_table("root") + "any_tenant = true\n");
  const auto a = as("a", "a"), b = as("b", "b");
  ASSERT_TRUE(add_ids(a.get(), "s", 1).ok());
  ASSERT_TRUE(a->update("s", {.scope_note = "of a"}, kIndexPatience).ok());
  EXPECT_EQ(find_id(b.get(), "s", 1), StatusCode::kNotFound);
  EXPECT_TRUE(b->read_notes("s", {}, kIndexPatience)->notes.empty());
  EXPECT_EQ(*b->clear("s"), 0u);

  const auto expect_refused = [](const std::unique_ptr<IndexClient>& index, StatusCode code) {
    EXPECT_EQ(add_ids(index.get(), "s", 2).code(), code);
    EXPECT_EQ(find_id(index.get(), "s", 1), code);
    EXPECT_EQ(index->update("s", {.scope_note = "x"}, kIndexPatience).code(), code);
    EXPECT_EQ(index->read_notes("s", {}, kIndexPatience).status().code(), code);
    EXPECT_EQ(index->clear("s").status().code(), code);
  };
  expect_refused(as("a", "b"), StatusCode::kPermissionDenied);
  expect_refused(as("a", ""), StatusCode::kUnauthenticated);
  expect_refused(as("a", "unknown"), StatusCode::kUnauthenticated);
  EXPECT_EQ(service_->metric("terrace_vectors_calls_total{call=\"add\",result=\"denied\"}"), 3);
  EXPECT_EQ(service_->metric("terrace_vectors_calls_total{call=\"add\",result=\"ok\"}"), 1);
  EXPECT_EQ(service_->metric("terrace_vectors_call_seconds_count{call=\"add\"}"), 4);

  EXPECT_EQ(find_id(as("a", "root").get(), "s", 1), StatusCode::kOk);
  EXPECT_EQ(a->read_notes("s", {}, kIndexPatience)->notes, std::vector<std::string>{"of a"});
  EXPECT_EQ(service_->metric("terrace_vectors_entries"), 1);
}

TEST_F(IndexTenantsTest, tokens_and_quotas_follow_the_file_unless_it_is_wrong) {
  start(token_table("a") + token_table("old"));
  ASSERT_TRUE(add_ids(as("a", "a").get(), "s", 1).ok());
  write(token_table("a") + token_table("new") + "[[tenant]]\nname = \"a\"\nbytes_max = \"3MiB\"\n");
  ASSERT_TRUE(holds_within(seconds(30), [&] {
    return of_tenant("quota_bytes", "a") == 3 << 20 && add_ids(as("new", "new").get(), "s", 1).ok();
  }));
  EXPECT_EQ(add_ids(as("old", "old").get(), "s", 1).code(), StatusCode::kUnauthenticated);
  write("");
  ASSERT_TRUE(holds_within(
      seconds(30), [&] { return service_->metric("terrace_vectors_credentials_refused") == 1; }));
  EXPECT_EQ(find_id(as("a", "a").get(), "s", 1), StatusCode::kOk);
  EXPECT_EQ(of_tenant("quota_bytes", "a"), 3 << 20);
}

TEST_F(IndexTenantsTest, a_tenant_at_its_quota_loses_only_its_own_entries) {
  constexpr size_t kDimensions = 1024;  // 256 such vectors are 1 MiB
  start("tenant_bytes_max = \"1MiB\"\n" + token_table("a") + token_table("b") +
        "[[tenant]]\nname = \"b\"\nbytes_max = \"16MiB\"\n");
  const auto a = as("a", "a"), b = as("b", "b");
  for (uint64_t first = 0; first < 600; first += 50) {
    ASSERT_TRUE(add_ids(b.get(), "s", first, 50, kDimensions).ok());
    ASSERT_TRUE(add_ids(a.get(), "s", first, 50, kDimensions).ok());
  }
  EXPECT_EQ(of_tenant("entries", "b"), 600);
  EXPECT_LE(of_tenant("used_bytes", "a"), 1 << 20);
  const double evicted = service_->metric("terrace_vectors_dropped_entries_total");
  EXPECT_GT(evicted, 0);
  EXPECT_EQ(of_tenant("entries", "a"), 600 - evicted);
  EXPECT_EQ(find_id(a.get(), "s", 599, kDimensions), StatusCode::kOk);
  EXPECT_EQ(add_ids(a.get(), "s", 1000, 490, kDimensions).code(), StatusCode::kResourceExhausted);
  EXPECT_EQ(of_tenant("entries", "a"), 600 - evicted);
}

TEST(IndexServiceTest, with_tls_it_takes_only_clients_with_a_certificate_of_its_ca) {
  const TestCertificates certificates;
  const TlsFiles own = certificates.make("service", "ca");
  const IndexProcess service(
      {"--tls-certificate", own.certificate, "--tls-key", own.key, "--tls-client-ca", own.ca});
  const auto add_with = [&](const TlsFiles& files) {
    ClientConfig config;
    config.tls_ca_file = files.ca;
    config.tls_certificate_file = files.certificate;
    config.tls_key_file = files.key;
    return add_ids(index_at(service, config).get(), "s", 1).ok();
  };
  EXPECT_FALSE(add_with({}));
  EXPECT_FALSE(add_with({"", "", own.ca}));
  EXPECT_FALSE(add_with(certificates.make("stranger", "ca", "other_ca")));
  EXPECT_EQ(service.metric("terrace_vectors_calls_total"), 0);
  EXPECT_TRUE(add_with(certificates.make("client", "ca")));
  EXPECT_GT(service.metric("terrace_vectors_tls_certificate_expiry_timestamp_seconds"), 0);
}

std::string index_health_of(const NodeProcess& service) {
  RawConnection http(service.metrics_port());
  http.send(std::as_bytes(std::span(std::string_view("GET /health HTTP/1.0\r\n\r\n"))));
  std::string page;
  EXPECT_TRUE(http.closed_by_peer(10'000, &page));
  return page.substr(9, 3);
}

TEST(IndexServiceTest, without_room_for_its_files_it_refuses_adds_and_still_searches) {
  const ScratchDirectory scratch;
  IndexProcess service({"--data-directory", scratch.path()}, [] { ::signal(SIGXFSZ, SIG_IGN); });
  const auto index = index_at(service);
  ASSERT_TRUE(add_ids(index.get(), "s", 1).ok());
  EXPECT_EQ(index_health_of(service), "200");
  const auto limit_files = [&](rlim_t bytes) {
    const rlimit limit{bytes, RLIM_INFINITY};
    ASSERT_EQ(::prlimit(service.pid(), RLIMIT_FSIZE, &limit, nullptr), 0);
  };
  limit_files(1);
  EXPECT_FALSE(add_ids(index.get(), "s", 2).ok());
  EXPECT_EQ(index_health_of(service), "503");
  EXPECT_EQ(service.metric("terrace_vectors_write_failing"), 1);
  EXPECT_EQ(find_id(index_at(service).get(), "s", 1), StatusCode::kOk);
  EXPECT_EQ(find_id(index_at(service).get(), "s", 2), StatusCode::kNotFound);
  limit_files(RLIM_INFINITY);
  EXPECT_TRUE(holds_within(seconds(30), [&] { return add_ids(index.get(), "s", 2).ok(); }));
  EXPECT_EQ(index_health_of(service), "200");
  service.signal(SIGTERM);
  EXPECT_EQ(service.wait(), 0);
}

TEST(IndexServiceTest, input_past_a_limit_is_refused_also_without_the_sdk) {
  const IndexProcess service;
  proto::Index::Stub stub(
      grpc::CreateChannel(service.endpoint(), grpc::InsecureChannelCredentials()));
  const auto refusal = [&](const std::string& tenant, const std::string& vectors) {
    proto::IndexAddRequest request;
    request.mutable_scope()->set_tenant(tenant);
    request.mutable_scope()->set_name("s");
    request.set_dimensions(1);
    request.set_vectors(vectors);
    request.add_entries()->set_id(1);
    grpc::ClientContext context;
    proto::IndexAddReply reply;
    const grpc::Status status = stub.Add(&context, request, &reply);
    EXPECT_EQ(status.error_code(), grpc::INVALID_ARGUMENT);
    return status.error_message();
  };
  EXPECT_NE(refusal(std::string(129, 't'), "1234").find("at most 128"), std::string::npos);
  EXPECT_NE(refusal("", std::string(3 << 20, 'v')).find("at most 2097152"), std::string::npos);
  EXPECT_NE(refusal("", "123"), "");
  EXPECT_NE(refusal("", "\xff\xff\xff\xff"), "");  // NaN
  EXPECT_EQ(service.metric("terrace_vectors_calls_total{call=\"add\",result=\"invalid\"}"), 4);
}

TEST(IndexServiceTest, a_start_that_cannot_work_names_the_cause) {
  const ScratchDirectory scratch;
  const IndexProcess running({"--data-directory", scratch.path() + "/taken"});
  std::ofstream(scratch.path() + "/token")
      << "[[token]]\ntenant = \"a\"\nsha256 = \"" << sha256("a").hex() << "\"\n";
  std::ofstream(scratch.path() + "/rate") << "[[tenant]]\nname = \"a\"\nbytes_per_s_max = 1\n";
  const auto expect_exit = [&](const std::string& variable, const std::string& flags, int code,
                               const std::string& said) {
    const std::string command = "cd " + scratch.path() + " && " + variable + " timeout 30 " +
                                program_path("terrace-index") +
                                " --control-port 0 --metrics-port 0 " + flags + " 2>said";
    const int status = std::system(command.c_str());
    std::string text;
    std::getline(std::ifstream(scratch.path() + "/said"), text, '\0');
    EXPECT_EQ(WEXITSTATUS(status), code) << flags;
    EXPECT_NE(text.find(said, text.rfind("terrace-index: ")), std::string::npos) << text;
  };
  expect_exit("", "", 2, "no tokens configured");
  expect_exit("", "--config token", 2, "data-directory");
  expect_exit("", "--dev --config rate", 2, "only name, bytes_max");
  expect_exit("TERRACE_INDEX_MEMORY_BYTES=4", "--dev", 2, "at least 1MiB");
  expect_exit("", "--dev --tenant-bytes-max 5GiB", 2, "tenant-bytes-max");
  expect_exit("", "--dev --tls-key key", 2, "belong together");
  expect_exit("", "--dev --data-directory taken", 1, "taken");
  expect_exit("", "--dev --control-port " + std::to_string(running.control_port()), 1,
              "control-port");
}
}  // namespace
}  // namespace terrace::e2e
