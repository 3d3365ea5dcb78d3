// Goal: after the data connections of a session have failed, the next session opens them first.
// Method: the client has no free file descriptor for a moment. UBSan needs one to check a type, so
// builds with sanitizers leave this test out.
#include <sys/resource.h>

#include "tests/e2e/protocol/connections_fixture.h"

namespace terrace::e2e {
namespace {

class FailedConnectionsTest : public ConnectionsFixture {};

TEST_F(FailedConnectionsTest, after_a_failure_the_next_session_opens_all_connections_first) {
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
}  // namespace
}  // namespace terrace::e2e
