// Goal: a client uses the fastest path that works. If shared memory fails, it continues over TCP
// with a new session. Method: real nodes; sockets that are missing, or on which another process
// listens.
#include <gtest/gtest.h>
#include <sys/socket.h>
#include <sys/un.h>
#include <unistd.h>

#include <cstring>
#include <thread>

#include "base/system/handle.h"
#include "tests/e2e/harness.h"
#include "transport/frames/socket_address.h"

namespace terrace::e2e {
namespace {

ClientConfig by(const NodeProcess& node, DataPath path) {
  ClientConfig config = TestClient::config(node.endpoint());
  config.data_path = path;
  return config;
}

DataPath path_taken(const NodeProcess& node, DataPath asked) {
  const auto client = Client::open(by(node, asked));
  EXPECT_TRUE(client.ok()) << client.status().to_string();
  return client.ok() ? (*client)->nodes().at(0).data_path : DataPath::automatic;
}

TEST(DataPathTest, shared_memory_where_the_node_is_on_this_host) {
  NodeProcess node({});
  EXPECT_EQ(path_taken(node, DataPath::automatic), DataPath::shm);
  EXPECT_EQ(path_taken(node, DataPath::tcp), DataPath::tcp);
  EXPECT_EQ(path_taken(node, DataPath::shm), DataPath::shm);
}

/// A host name that the client must resolve, and that gives the node's address. Empty: this machine
/// has none.
std::string name_of_loopback() {
  char host[256] = "";
  (void)::gethostname(host, sizeof(host) - 1);
  for (const std::string& name : {std::string(host), std::string("LOCALHOST")}) {
    const StatusOr<std::vector<std::string>> found = look_up_host(name);
    if (found.ok() && found->front() == "127.0.0.1") return name;
  }
  return "";
}

TEST(DataPathTest, tcp_to_a_node_that_is_configured_by_its_host_name) {
  const std::string name = name_of_loopback();
  if (name.empty()) GTEST_SKIP() << "no name but \"localhost\" leads to 127.0.0.1 here";
  NodeProcess node({});
  ClientConfig config = TestClient::config(name + ":" + std::to_string(node.control_port()));
  config.data_path = DataPath::tcp;
  TestClient client(config);
  EXPECT_EQ(client.sdk().nodes().at(0).endpoint, config.endpoints[0]);
  ASSERT_EQ(client.put("by name", 100'000, Durability::memory), StatusCode::kOk);
  EXPECT_EQ(client.fetch("by name", 100'000), StatusCode::kOk);
}

TEST(DataPathTest, tcp_where_the_node_offers_nothing_else) {
  NodeProcess node({"--shm", "false"});
  EXPECT_EQ(path_taken(node, DataPath::automatic), DataPath::tcp);
  const auto refused = Client::open(by(node, DataPath::shm));
  EXPECT_EQ(refused.status().code(), StatusCode::kFailedPrecondition);
  EXPECT_NE(refused.status().message().find("option shm"), std::string::npos);
}

TEST(DataPathTest, tcp_where_the_socket_is_gone) {
  ScratchDirectory scratch;
  const std::string socket = scratch.path() + "/node.sock";
  NodeProcess node({"--shm-socket", socket});
  EXPECT_EQ(path_taken(node, DataPath::automatic), DataPath::shm);
  ASSERT_EQ(::unlink(socket.c_str()), 0);
  EXPECT_EQ(path_taken(node, DataPath::automatic), DataPath::tcp);
  EXPECT_FALSE(Client::open(by(node, DataPath::shm)).ok());
}

TEST(DataPathTest, tcp_where_somebody_else_listens_and_hangs_up) {
  ScratchDirectory scratch;
  const std::string socket = scratch.path() + "/node.sock";
  NodeProcess node({"--shm-socket", socket});
  ASSERT_EQ(::unlink(socket.c_str()), 0);
  const Fd listener(::socket(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_un address{};
  address.sun_family = AF_UNIX;
  std::memcpy(address.sun_path, socket.data(), socket.size());
  ASSERT_EQ(::bind(listener.get(), reinterpret_cast<sockaddr*>(&address), sizeof(address)), 0);
  ASSERT_EQ(::listen(listener.get(), 8), 0);
  std::thread other([&] {
    const Fd caller(::accept(listener.get(), nullptr, nullptr));
    char hello[56];
    EXPECT_GT(::recv(caller.get(), hello, sizeof(hello), 0), 0);
  });
  EXPECT_EQ(path_taken(node, DataPath::automatic), DataPath::tcp);
  other.join();
}

TEST(DataPathTest, rdma_says_what_is_missing) {
  NodeProcess node({});
  const auto refused = Client::open(by(node, DataPath::rdma));
  ASSERT_FALSE(refused.ok());
  EXPECT_EQ(refused.status().code(), StatusCode::kUnavailable);
  EXPECT_NE(refused.status().message().find("RDMA"), std::string::npos)
      << refused.status().to_string();
}
}  // namespace
}  // namespace terrace::e2e
