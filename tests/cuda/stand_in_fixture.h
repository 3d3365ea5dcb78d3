// What the tests over the stand-in driver share.
#pragma once
#include <gtest/gtest.h>

#include <cstdlib>
#include <string>

#include "tests/cuda/stand_in.h"
#include "tests/e2e/blocks/block_pool.h"

namespace terrace::e2e {

/// Each test begins with an H100, also in the nodes that it starts. It must leave nothing behind.
class StandInTest : public ::testing::Test {
 protected:
  void SetUp() override {
    stand_in_set("reset");
    ASSERT_EQ(::setenv("LD_LIBRARY_PATH", TERRACE_STAND_IN_FOLDER, 1), 0);
  }
  void TearDown() override {
    EXPECT_EQ(stand_in_count("events"), 0);
    EXPECT_EQ(stand_in_count("pinned_bytes"), 0);
  }

  static ClientConfig cuda_config(const NodeProcess& node, DataPath path) {
    return blocks_config(node, *open_device("cuda:0"), path, 4 * kMiB);
  }
  /// Whether the client has this one fallback, in its list and in its statistics.
  static bool has_only_fallback(const Client& client, const std::string& words) {
    const std::vector<std::string> all = client.device_fallbacks();
    return client.statistics().device_fallbacks == 1 && all.size() == 1 &&
           all[0].find(words) != std::string::npos;
  }
};
}  // namespace terrace::e2e
