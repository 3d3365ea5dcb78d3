// A real node that counts the connections of its clients over TCP.
#pragma once
#include <gtest/gtest.h>

#include "tests/e2e/harness.h"

namespace terrace::e2e {

class ConnectionsFixture : public ::testing::Test {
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
}  // namespace terrace::e2e
