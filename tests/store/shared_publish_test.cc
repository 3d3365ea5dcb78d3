// Goal: if several puts need a shared copy of the same object on NVMe, the store reads it once. If
// that copy is damaged, only the put that started the read gets kDataLoss. Method: a store on a
// simulated device, with a real shared directory in which the test delays renames.
//
// Goal: a shared file system that has no inodes or no quota left is swept before shared_bytes_max
// is reached, and then takes objects again. Meanwhile a refused object stays on its node, and erase
// works. Method: file systems with a limit of files, one of them a real tmpfs, which needs root.
#include <gtest/gtest.h>
#include <sys/mount.h>
#include <unistd.h>

#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <functional>
#include <list>
#include <thread>

#include "storage/shared/medium/shared_directory.h"
#include "tests/sim/held_files.h"
#include "tests/sim/shared_nodes.h"
#include "tests/sim/store_world.h"

namespace terrace {
namespace {
using testing::HeldFiles;
using testing::Hold;
using testing::StoreWorld;
using testing::TestNode;
using testing::TestObject;
using testing::Waiting;

struct OnePut {
  ChunkWriter writer;
  Waiting over;
};

class SharedShareTest : public ::testing::Test {
 protected:
  explicit SharedShareTest(uint64_t dram_bytes = 4 * kMiB, uint64_t nvme_bytes = 48 * kMiB)
      : world_(1, nvme_bytes) {
    std::string pattern = std::filesystem::temp_directory_path() / "terrace-share-XXXXXX";
    path_ = ::mkdtemp(pattern.data());
    StoreConfig& config = world_.config;
    config.dram_bytes = dram_bytes;
    config.shared_directory = path_;
    config.shared_bytes_max = kGiB;
    config.shared_threads = 1;
    config.shared_timeout = seconds(600);  // simulated time
    config.shared_list_period = seconds(36'000);
    config.shared_sweep_period = seconds(36'000);
    world_.metadata = *MetadataStore::open(world_.metadata_options, world_.loop.get());
    auto medium = SharedDirectory::make(path_, std::make_unique<HeldFiles>(hold_), &world_.clock);
    world_.store = *ChunkStore::open(config, world_.loop.get(), world_.plug_in(),
                                     world_.metadata.get(), std::move(medium));
    world_.store->name_namespace(NamespaceId{1}, ChunkKey{{std::byte{1}}});
    world_.driver = std::make_unique<testing::StoreDriver>(world_.store.get(), [this] {
      // Real threads write real files, so simulated time must not advance much faster.
      std::this_thread::sleep_for(std::chrono::milliseconds(1));
      return world_.turn();
    });
  }
  ~SharedShareTest() override {
    hold_->on = false;
    puts_.clear();  // writers must end before their store
    world_.stop();
    std::filesystem::remove_all(path_);
  }
  /// Puts an object and evicts it from DRAM, so that only NVMe has it.
  void put_on_nvme(const TestObject& object) {
    ASSERT_TRUE(world_.driver->put(object, Durability::nvme).ok());
    for (uint64_t n = 1000; n < 1200; ++n) {
      if (world_.store->find(world_.driver->ns, object.key)->tiers == mask_of(Tier::nvme)) return;
      ASSERT_TRUE(world_.driver->put(TestObject(n, {400'000}), Durability::nvme).ok());
    }
    FAIL() << "still in dram";
  }
  /// Starts to publish an object that the store has.
  void share(const TestObject& object) {
    OnePut& put = puts_.emplace_back();
    const PutSpec spec = world_.driver->spec_of(object, Durability::shared);
    ASSERT_TRUE(world_.store->open_writer(spec, &put.writer, &put.over).ok());
  }
  /// Starts to publish another object, whose rename waits and occupies the only thread.
  void hold() {
    hold_->on = true;
    ASSERT_TRUE(world_.driver->put(TestObject(777), Durability::memory).ok());
    share(TestObject(777));
    ASSERT_TRUE(world_.driver->until([&] { return hold_->waiting == 1; }));
  }
  uint64_t waiting() const { return world_.store->metrics().shared.waiting.get(); }

  const std::shared_ptr<Hold> hold_ = std::make_shared<Hold>();
  std::string path_;
  StoreWorld world_;
  std::list<OnePut> puts_;
};

TEST_F(SharedShareTest, who_comes_later_joins_and_reads_nothing) {
  const TestObject object(1, {300'000});
  put_on_nvme(object);
  hold();
  share(object);
  ASSERT_TRUE(world_.driver->until([&] { return waiting() == 1; }));
  for (int i = 0; i < 20; ++i) {
    share(object);
    EXPECT_EQ(world_.device.pending(), 0u);
  }
  hold_->on = false;
  for (OnePut& put : puts_) {
    EXPECT_EQ(world_.driver->wait(&put.over).code(), StatusCode::kAlreadyExists);
  }
  EXPECT_EQ(world_.store->metrics().shared.publishes.get(), 2u);
}

TEST_F(SharedShareTest, a_rotten_source_is_its_owners) {
  const TestObject object(1, {300'000});
  put_on_nvme(object);
  MetadataRow found;
  ASSERT_TRUE(world_.metadata
                  ->recover(
                      [&](const MetadataRow& row) {
                        if (row.key == object.key) found = row;
                      },
                      [](std::string_view, const Status&) {})
                  .ok());
  world_.device.flip_bit(slice(found.extents, found.header_bytes, 4096)[0].offset(), 3);
  hold();
  share(object);
  ASSERT_TRUE(world_.driver->until([&] { return waiting() == 1; }));
  share(object);
  hold_->on = false;
  const StatusCode wanted[] = {StatusCode::kAlreadyExists, StatusCode::kDataLoss,
                               StatusCode::kAborted};
  size_t i = 0;
  for (OnePut& put : puts_) EXPECT_EQ(world_.driver->wait(&put.over).code(), wanted[i++]);
  EXPECT_EQ(world_.store->metrics().quarantined_objects.get(), 1u);
  EXPECT_EQ(world_.store->metrics().shared.files_written.get(), 1u) << "only that of hold()";
}

TEST_F(SharedShareTest, what_is_erased_while_it_is_read_is_not_published) {
  const TestObject object(1, {300'000});
  put_on_nvme(object);
  share(object);
  EXPECT_TRUE(world_.driver->erase(object).ok());
  EXPECT_EQ(world_.driver->wait(&puts_.front().over).code(), StatusCode::kAborted);
  EXPECT_EQ(world_.store->metrics().shared.publishes.get(), 0u);
}
class SharedShareBoundTest : public SharedShareTest {
 protected:
  SharedShareBoundTest() : SharedShareTest(64 * kMiB, 400 * kMiB) {}
};

TEST_F(SharedShareBoundTest, the_memory_of_sources_is_bounded) {
  constexpr uint64_t kBytes = 44 * kMiB;
  constexpr uint64_t kFit = 5;  // objects of this size in 256 MiB, the limit
  for (uint64_t n = 1; n <= kFit + 3; ++n) {
    ASSERT_TRUE(world_.driver->put(TestObject(n, {kBytes}), Durability::nvme).ok()) << n;
  }
  hold();
  for (uint64_t n = 1; n <= kFit + 2; ++n) share(TestObject(n, {kBytes}));
  const auto refused = std::prev(puts_.end(), 2);
  for (auto put = refused; put != puts_.end(); ++put) {
    EXPECT_EQ(world_.driver->wait(&put->over).code(), StatusCode::kResourceExhausted);
  }
  hold_->on = false;
  for (auto put = puts_.begin(); put != refused; ++put) {
    EXPECT_EQ(world_.driver->wait(&put->over).code(), StatusCode::kAlreadyExists);
  }
  share(TestObject(kFit + 1, {kBytes}));  // the memory is free again
  EXPECT_EQ(world_.driver->wait(&puts_.back().over).code(), StatusCode::kAlreadyExists);
}

class SharedFullTest : public testing::SharedNodesTest {
 protected:
  static TestObject small(uint64_t n) { return TestObject(n, {4096}); }
  SharedFullTest() {
    config_.shared_sweep_period = milliseconds(50);
    config_.shared_grace = seconds(1);
  }
  ~SharedFullTest() override {
    if (!mounted_) return;
    close_nodes();
    EXPECT_EQ(::umount2(path_.c_str(), MNT_DETACH), 0);
  }
  /// Puts objects until the medium refuses one. Returns its number.
  uint64_t fill(TestNode& node, uint64_t n) {
    for (const uint64_t end = n + 2000; n < end; ++n) {
      const Status done = node.driver->put(small(n), Durability::shared);
      if (done.code() == StatusCode::kResourceExhausted) return n;
      EXPECT_TRUE(done.ok()) << done.to_string();
    }
    ADD_FAILURE() << "never full";
    return n;
  }
  /// Puts a new object every 20 ms until `settled` returns true for the result.
  bool retry(TestNode& node, const std::function<bool(const Status&)>& settled,
             uint64_t first = 10'000) {
    const Nanos until = clock_.now() + seconds(20);
    for (uint64_t n = first; clock_.now() < until; ++n) {
      if (settled(node.driver->put(small(n), Durability::shared))) return true;
      const Nanos next = clock_.now() + milliseconds(20);
      node.driver->until([&] { return clock_.now() >= next; });
    }
    return false;
  }
  void expect_room_is_made(TestNode& node, SharedShortage shortage) {
    const uint64_t refused = fill(node, 0);
    EXPECT_EQ(node.metrics().shortage.get(), static_cast<uint64_t>(shortage));
    EXPECT_TRUE(node.driver->get(small(refused)).ok()) << "the refused object is lost";
    EXPECT_TRUE(retry(node, [](const Status& done) { return done.ok(); }));
    EXPECT_EQ(node.metrics().shortage.get(), 0u);
  }
  void close_nodes() {
    for (const auto& node : nodes_) {
      EXPECT_TRUE(node->driver->close().ok());
      node->driver.reset();
      node->store.reset();
    }
    nodes_.clear();
  }
  bool mounted_ = false;  // a file system of its own at path_
};

TEST_F(SharedFullTest, without_inodes_the_oldest_make_room) {
  TestNode& one = node();
  one.faults->limit_files(path_, 150);
  expect_room_is_made(one, SharedShortage::files);
  // A compaction of the manifests may have made that room.
  EXPECT_TRUE(retry(
      one, [&](const Status&) { return one.metrics().swept_objects.get() > 0; }, 20'000));
}

TEST_F(SharedFullTest, a_quota_that_only_one_node_notices) {
  config_.shared_sweep_period = seconds(1);  // the lease of three periods outlasts a busy machine
  TestNode& sweeper = node();
  ASSERT_TRUE(sweeper.driver->until([&] { return sweeper.metrics().sweeper.get() == 1; }));
  TestNode& other = node();
  other.faults->limit_files(path_, 150, EDQUOT);
  expect_room_is_made(other, SharedShortage::quota);
  EXPECT_EQ(other.metrics().sweeper.get(), 0u);
}

TEST_F(SharedFullTest, a_node_that_starts_there_sweeps_and_erases) {
  {
    TestNode& one = node();
    for (uint64_t n = 0; n < 60; ++n) {
      ASSERT_TRUE(one.driver->put(small(n), Durability::shared).ok());
    }
    close_nodes();
  }
  ASSERT_EQ(files_in("trash"), 0u);
  std::filesystem::remove_all(path_ + "/leases");
  std::filesystem::remove_all(path_ + "/tmp");
  std::filesystem::remove_all(path_ + "/trash");
  TestNode& late = node();
  late.faults->limit_files(path_, 1);  // nothing can be created, not even a folder or a lease
  ASSERT_TRUE(knows(late, small(1)));
  EXPECT_EQ(late.driver->erase(small(1)).to_string(), ok_status().to_string());
  EXPECT_EQ(files_in("segments"), 59u);
  EXPECT_TRUE(retry(late, [&](const Status&) { return late.metrics().swept_objects.get() > 0; }));
}

TEST_F(SharedFullTest, a_real_file_system_with_few_inodes) {
  if (::geteuid() != 0) GTEST_SKIP() << "only root can mount a tmpfs";
  if (::mount("none", path_.c_str(), "tmpfs", 0, "size=64m,nr_inodes=400") != 0) {
    GTEST_SKIP() << "mount refused: " << std::strerror(errno);
  }
  mounted_ = true;
  expect_room_is_made(node(), SharedShortage::files);
}
}  // namespace
}  // namespace terrace
