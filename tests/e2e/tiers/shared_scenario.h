// A scenario for nodes with a common shared tier, which is a directory (shared_test) or a bucket
// (tests/s3).
#pragma once
#include <gtest/gtest.h>

#include <atomic>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "tests/e2e/harness.h"

namespace terrace::e2e {

/// Waits for the right to compute the chunk. Returns an empty right if the chunk exists.
inline StatusOr<ComputeRight> generate(TestClient* client, const std::string& name,
                                       std::chrono::milliseconds deadline) {
  GenerateOptions options;
  options.deadline = deadline;
  TERRACE_ASSIGN_OR_RETURN(
      const OpId op, client->sdk().generate_or_wait(client->ns(), client->key(name), options));
  TERRACE_ASSIGN_OR_RETURN(const Completion done,
                           client->sdk().wait(op, deadline + std::chrono::seconds(10)));
  if (!done.status.ok()) return done.status;
  return done.right;
}

/// One client per node needs the same `chunks` chunks. Each chunk is computed once, and all clients
/// get its bytes.
inline void expect_computed_once(const std::vector<std::unique_ptr<NodeProcess>>& nodes, int chunks,
                                 uint64_t bytes, std::chrono::milliseconds deadline) {
  std::vector<std::unique_ptr<TestClient>> clients;
  clients.reserve(nodes.size());
  for (const auto& node : nodes) {
    clients.push_back(std::make_unique<TestClient>(node->endpoint()));
  }
  std::atomic<int> computed{0};
  std::vector<std::thread> threads;
  threads.reserve(clients.size());
  for (auto& client : clients) {
    threads.emplace_back([&computed, chunks, bytes, deadline, mine = client.get()] {
      for (int i = 0; i < chunks; ++i) {
        const std::string name = "g" + std::to_string(i);
        const auto right = generate(mine, name, deadline);
        ASSERT_TRUE(right.ok()) << right.status().to_string();
        if (*right) {
          ++computed;
          ASSERT_EQ(mine->put(name, bytes, Durability::shared), StatusCode::kOk);
          mine->sdk().release_right(*right);
        } else {
          EXPECT_EQ(mine->fetch(name, bytes), StatusCode::kOk);
        }
      }
    });
  }
  for (std::thread& thread : threads) thread.join();
  EXPECT_EQ(computed.load(), chunks);
}
}  // namespace terrace::e2e
