// Goal: `top -H` says which part of a node or of an engine's client is busy. Method: reads the
// names of the threads of a real node, and of this process, which is its client.
#include <gtest/gtest.h>

#include <filesystem>
#include <fstream>
#include <set>

#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

std::multiset<std::string> thread_names(const std::string& process) {
  std::multiset<std::string> names;
  for (const auto& task : std::filesystem::directory_iterator("/proc/" + process + "/task")) {
    std::string name;
    std::getline(std::ifstream(task.path() / "comm"), name);
    names.insert(name);
  }
  return names;
}

TEST(ThreadNames, say_what_each_thread_of_node_and_client_does) {
  ScratchDirectory scratch;
  NodeProcess node({"--data-directory", scratch.path(), "--nvme-bytes", "256MiB", "--dram-bytes",
                    "128MiB", "--slab-bytes", "64MiB"});
  TestClient client(node.endpoint());
  ASSERT_EQ(put_surely(&client, "o", 1), StatusCode::kOk);

  std::multiset<std::string> of_node;
  const bool named = holds_within(std::chrono::seconds(10), [&] {
    of_node = thread_names(std::to_string(node.pid()));
    return of_node.count("terraced") <= 2;
  });
  EXPECT_TRUE(named) << "more than the data loop and an idle timer of RocksDB have no name";
  for (const char* const name : {"dram-memory", "index-writer", "rocksdb:low"}) {
    EXPECT_GE(of_node.count(name), 1u) << name;
  }
  const std::multiset<std::string> of_client = thread_names("self");
  EXPECT_EQ(of_client.count("terrace-loop"), 1u);
  EXPECT_EQ(of_client.count("terrace-control"), 1u);
  if (HasFailure()) {
    for (const auto& names : {of_node, of_client}) {
      for (const std::string& name : names) std::cerr << name << '\n';
    }
  }
}
}  // namespace
}  // namespace terrace::e2e
