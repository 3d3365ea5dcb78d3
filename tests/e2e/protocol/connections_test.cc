// Goal: a session over TCP has one connection until it moves bytes. Method: a real node, which
// counts its connections.
#include "tests/e2e/protocol/connections_fixture.h"
#include "tests/e2e/raw_client.h"

namespace terrace::e2e {
namespace {

class ConnectionsTest : public ConnectionsFixture {};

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
