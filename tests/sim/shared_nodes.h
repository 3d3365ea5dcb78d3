// Nodes in one process that share a directory. Each has its own store, over files that fail and
// hang on request. Used from one thread; the stores have threads of their own.
#pragma once
#include <gtest/gtest.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <memory>
#include <string>
#include <vector>

#include "base/limits.h"
#include "storage/shared/medium/shared_directory.h"
#include "storage/shared/shared_tier.h"
#include "tests/sim/faulty_files.h"
#include "tests/sim/store_driver.h"

namespace terrace::testing {

/// One node: its own store over the shared directory.
struct TestNode {
  TestNode(const std::string& path, Loop* loop, const Clock* clock, StoreConfig config,
           const std::vector<NamespaceDigest>& digests) {
    config.shared_directory = path;
    auto medium = SharedDirectory::make(path, std::make_unique<FaultyFiles>(faults), clock);
    store = *ChunkStore::open(config, loop, {}, nullptr, std::move(medium));
    for (size_t i = 0; i < digests.size(); ++i) {
      store->name_namespace(NamespaceId{static_cast<uint32_t>(i + 1)}, digests[i]);
    }
    driver = std::make_unique<StoreDriver>(store.get(), [loop] {
      loop->turn(milliseconds(1));
      return true;
    });
  }
  const SharedMetrics& metrics() const { return store->metrics().shared; }
  uint64_t misses(SharedFailure why) const {
    return metrics().misses[static_cast<size_t>(why)].get();
  }
  std::shared_ptr<FileFaults> faults = std::make_shared<FileFaults>();
  std::unique_ptr<ChunkStore> store;
  std::unique_ptr<StoreDriver> driver;
};

class SharedNodesTest : public ::testing::Test {
 protected:
  SharedNodesTest() {
    std::string pattern = std::filesystem::temp_directory_path() / "terrace-tier-XXXXXX";
    path_ = ::mkdtemp(pattern.data());
    config_.dram_bytes = 16 * kMiB;
    config_.slab_bytes = 16 * kMiB;
    config_.populate_memory = false;
    config_.shared_bytes_max = kGiB;
    config_.shared_threads = 4;
    config_.shared_list_period = milliseconds(20);
    config_.shared_timeout = milliseconds(1'000);  // for real files on a busy machine
  }
  ~SharedNodesTest() override {
    for (const auto& node : nodes_) {
      node->faults->set_hang(false);
      EXPECT_TRUE(node->driver->close().ok());
      node->driver.reset();
      node->store.reset();
    }
    std::filesystem::remove_all(path_);
  }
  TestNode& node() {
    nodes_.push_back(std::make_unique<TestNode>(
        path_, loop_.get(), &clock_, config_,
        std::vector{ChunkKey{{std::byte{1}}}, ChunkKey{{std::byte{2}}}}));
    return *nodes_.back();
  }
  static bool knows(TestNode& node, const TestObject& object) {
    return node.driver->until(
        [&] { return node.store->find(node.driver->ns, object.key).has_value(); });
  }
  /// The path of the only published file, or an empty string if there is none.
  std::string file() const {
    for (const auto& each : std::filesystem::recursive_directory_iterator(path_ + "/segments")) {
      if (each.is_regular_file()) return each.path();
    }
    return "";
  }
  /// Replaces the only published file, which has one object, by an object file as releases up to
  /// 0.4.0 wrote it. Returns its path.
  std::string make_object_file() const {
    namespace fs = std::filesystem;
    const fs::path segment = file();
    std::string bytes(fs::file_size(segment), '\0');
    std::ifstream(segment).read(bytes.data(), std::ssize(bytes));
    const SegmentName name = name_in_segment_head(bytes).value_or(SegmentName());
    const SharedPlace place = decode_segment_head(bytes.substr(0, kSectorBytes), name)->place_of(0);
    const fs::path object = path_ + "/" + shared_path(place.name);
    fs::create_directories(object.parent_path());
    std::ofstream(object) << bytes.substr(place.offset);
    fs::remove(segment);
    fs::remove_all(path_ + "/manifests");
    return object;
  }
  /// Waits until the node has read what the manifests and the object files are now.
  static void listed_anew(TestNode& node) {
    const uint64_t before = node.metrics().listings.get();
    ASSERT_TRUE(node.driver->until([&] { return node.metrics().listings.get() >= before + 4; }));
  }
  size_t files_in(const std::string& folder) const {
    while (std::filesystem::exists(path_ + "/" + folder)) {
      try {
        const std::filesystem::recursive_directory_iterator walk(path_ + "/" + folder);
        size_t count = 0;
        for (const auto& each : walk) count += each.is_regular_file() ? 1 : 0;
        return count;
      } catch (const std::filesystem::filesystem_error& failure) {
        // A node's sweeper has removed a folder during the walk, so the count begins again.
        if (failure.code() != std::errc::no_such_file_or_directory) throw;
      }
    }
    return 0;
  }

  // A call that hangs may use the clock after its test has ended.
  static SystemClock& lasting_clock() {
    static auto* const clock = new SystemClock;
    return *clock;
  }
  SystemClock& clock_ = lasting_clock();
  std::string path_;
  StoreConfig config_;
  std::unique_ptr<Loop> loop_ = *Loop::create({.ring_entries = 64}, &clock_);
  std::vector<std::unique_ptr<TestNode>> nodes_;
};
}  // namespace terrace::testing
