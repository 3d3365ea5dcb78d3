// Goal: a session over TCP has one connection until it moves bytes. After its data connections have
// failed, the next session opens them first. Method: a real node, which counts its connections.
#include <gtest/gtest.h>
#include <sys/resource.h>

#include "tests/e2e/harness.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e {
namespace {

class ConnectionsTest : public ::testing::Test {
 protected:
  static constexpr uint32_t kDataConnections = 4;
  static constexpr uint64_t kObjectBytes = 3'000'000;

  ClientConfig over_tcp() const {
    ClientConfig config = TestClient::config(node_.endpoint());
    config.data_path = DataPath::tcp;
    config.data_connections = kDataConnections;
    return config;
  }
  static StatusCode look_up(TestClient* client, const std::string& name) {
    const auto op = client->sdk().lookup(client->ns(), std::vector{client->key(name)}, {});
    if (!op.ok()) return op.status().code();
    return client->sdk().wait(*op, std::chrono::seconds(20))->status.code();
  }
  double accepted() const { return node_.metric("terrace_transport_accepted_connections_total"); }
  bool has_accepted(uint32_t count) const {
    return holds_within(std::chrono::seconds(10), [&] { return accepted() == count; });
  }

  NodeProcess node_{{"--shm", "false"}};
};

TEST_F(ConnectionsTest, the_first_put_or_fetch_opens_the_data_connections) {
  TestClient writer(over_tcp());
  EXPECT_EQ(look_up(&writer, "a"), StatusCode::kOk);
  EXPECT_EQ(accepted(), 1);
  EXPECT_EQ(put_surely(&writer, "a", kObjectBytes), StatusCode::kOk);
  EXPECT_TRUE(has_accepted(1 + kDataConnections));

  TestClient reader(over_tcp());
  EXPECT_EQ(look_up(&reader, "a"), StatusCode::kOk);
  EXPECT_EQ(accepted(), 2 + kDataConnections);
  for (TestClient* client : {&reader, &reader, &writer}) {
    EXPECT_EQ(client->fetch("a", kObjectBytes), StatusCode::kOk);
  }
  EXPECT_TRUE(has_accepted(2 + 2 * kDataConnections));
  EXPECT_EQ(reader.sdk().statistics().reconnects, 0u);
}

TEST_F(ConnectionsTest, after_a_failure_the_next_session_opens_all_connections_first) {
  TestClient client(over_tcp());
  rlimit before{};
  ASSERT_EQ(::getrlimit(RLIMIT_NOFILE, &before), 0);
  const rlimit none{.rlim_cur = 3, .rlim_max = before.rlim_max};  // all lower ones are in use
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &none), 0);
  Completion failed;
  client.fetch("a", kObjectBytes, &failed);
  ASSERT_EQ(::setrlimit(RLIMIT_NOFILE, &before), 0);
  EXPECT_EQ(failed.status.code(), StatusCode::kUnavailable);
  EXPECT_NE(failed.status.message().find("0 of 4 data connections"), std::string::npos)
      << failed.status.to_string();

  ASSERT_TRUE(holds_within(std::chrono::seconds(30),
                           [&] { return look_up(&client, "a") == StatusCode::kOk; }));
  EXPECT_EQ(accepted(), 2 + kDataConnections);
  EXPECT_EQ(put_surely(&client, "a", kObjectBytes), StatusCode::kOk);
  EXPECT_EQ(accepted(), 2 + kDataConnections);
}

TEST_F(ConnectionsTest, no_connection_joins_a_session_that_opened_all_at_once) {
  RawClient earlier(node_.endpoint(), node_.data_port());
  RawConnection late(node_.data_port());
  late.send({.type = FrameType::hello, .body_bytes = kHelloBytes, .immediate = kHelloOnDemand},
            encode(Hello{.secret = earlier.secret(), .connection = 1, .connections = 2}));
  EXPECT_TRUE(late.closed_by_peer());
  proto::LookupReply reply;
  earlier.send(MessageKind::lookup_request, 1, proto::LookupRequest());
  EXPECT_TRUE(earlier.receive(MessageKind::lookup_reply, &reply));
}
}  // namespace
}  // namespace terrace::e2e
