// Goal: a node lives through a minute without room for its shared directory, for its index, or on
// its device. Hits go on, puts are refused at once, the health says what fails, the log stays
// short, and everything works again by itself. Method: tmpfs file systems that the test fills; the
// device is a loop device over a sparse file. TERRACE_OUTAGE_SECONDS sets how long each outage
// lasts.
#include <fcntl.h>
#include <signal.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/wait.h>
#include <unistd.h>

#include <atomic>
#include <filesystem>
#include <memory>
#include <thread>

#include "tests/e2e/faults/outage_scenario.h"
#include "tests/sim/loop_device.h"

namespace terrace::e2e {
namespace {
using std::chrono::seconds;

/// A small file system of its own. Null: this machine does not let the test mount one.
class SmallFileSystem {
 public:
  static std::unique_ptr<SmallFileSystem> mount(const std::string& path, const char* options) {
    std::filesystem::create_directories(path);
    if (::mount("none", path.c_str(), "tmpfs", 0, options) != 0) return nullptr;
    return std::unique_ptr<SmallFileSystem>(new SmallFileSystem(path));
  }
  ~SmallFileSystem() {
    make_room();
    (void)::umount2(path_.c_str(), MNT_DETACH);
  }
  /// Takes all space, and until make_room() also what others free.
  void fill() {
    take_all();
    filler_ = std::thread([this] {
      while (!stop_) {
        std::this_thread::sleep_for(std::chrono::milliseconds(10));
        take_all();
      }
    });
  }
  void make_room() {
    stop_ = true;
    if (filler_.joinable()) filler_.join();
    stop_ = false;
    std::filesystem::remove(path_ + "/neighbour");
  }

 private:
  explicit SmallFileSystem(std::string path) : path_(std::move(path)) {}
  void take_all() const {
    const Fd file(::open((path_ + "/neighbour").c_str(), O_WRONLY | O_CREAT | O_APPEND, 0600));
    const std::string block(1 << 20, 'x');
    for (const size_t bytes : {block.size(), size_t{4096}}) {
      while (::write(file.get(), block.data(), bytes) > 0) {
      }
    }
  }
  const std::string path_;
  std::atomic<bool> stop_{false};
  std::thread filler_;
};

/// Less than RocksDB reserves for a log in advance. Otherwise it would go on writing there for
/// long.
constexpr const char* kIndexSize = "size=4000K";

class OutageTest : public ::testing::Test {
 protected:
  std::vector<std::string> flags(std::vector<std::string> more) const {
    std::vector<std::string> all = {"--dram-bytes", "32MiB", "--promote-hits", "0",
                                    "--log-level",  "info",  "--shm",          "false"};
    all.insert(all.end(), more.begin(), more.end());
    return all;
  }
  Outage full(const std::string& tier, Durability durability) const {
    return {tier, durability, [this] { small_->fill(); }, [this] { small_->make_room(); }};
  }
  /// A node whose index is on the small file system.
  std::vector<std::string> index_flags() const {
    return flags({"--data-directory", mounted_ + "/data", "--data-file", data_.path() + "/file",
                  "--nvme-bytes", "512MiB"});
  }

  const ScratchDirectory data_{};
  const std::string mounted_ = data_.path() + "/small";
  testing::LoopDevice loop_;  // removes its directory after small_ has left it
  std::unique_ptr<SmallFileSystem> small_;
  const NodeLog log_{};
};

TEST_F(OutageTest, the_shared_directory_is_full) {
  small_ = SmallFileSystem::mount(mounted_, "size=192M");
  if (small_ == nullptr) GTEST_SKIP() << "needs the right to mount";
  NodeProcess node(flags({"--data-directory", data_.path() + "/data", "--nvme-bytes", "256MiB",
                          "--shared-directory", mounted_, "--shared-bytes-max", "1GiB",
                          "--shared-list-period-ms", "200"}),
                   log_.divert());
  expect_survives(&node, log_, full("shared", Durability::shared));
}

TEST_F(OutageTest, the_index_has_no_room) {
  small_ = SmallFileSystem::mount(mounted_, kIndexSize);
  if (small_ == nullptr) GTEST_SKIP() << "needs the right to mount";
  NodeProcess node(index_flags(), log_.divert());
  expect_survives(&node, log_, full("nvme", Durability::nvme));
}

TEST_F(OutageTest, a_node_whose_index_has_no_room_stops_in_time) {
  small_ = SmallFileSystem::mount(mounted_, kIndexSize);
  if (small_ == nullptr) GTEST_SKIP() << "needs the right to mount";
  std::vector<std::string> all = index_flags();
  all.insert(all.end(), {"--drain-timeout-ms", "10min"});
  NodeProcess node(all, log_.divert());
  OutageLoad load(node, Durability::memory);
  load.fill();
  small_->fill();
  load.start();
  EXPECT_TRUE(holds_within(seconds(20), [&] { return load.puts() > 10; }));
  load.stop();
  node.signal(SIGTERM);
  ASSERT_TRUE(holds_within(seconds(60), [&] { return !node.running(); })) << "it waits for a drain";
  EXPECT_EQ(node.wait(), 0);
}

TEST_F(OutageTest, the_device_takes_no_writes) {
  small_ = SmallFileSystem::mount(loop_.directory(), "size=256M");
  const std::string device = small_ == nullptr ? "" : loop_.attach(512u << 20);
  if (device.empty()) GTEST_SKIP() << "needs the right to mount and a loop device";
  NodeProcess node(flags({"--data-directory", data_.path() + "/data", "--data-file", device,
                          "--format-block-device", "true"}),
                   log_.divert());
  expect_survives(&node, log_, full("nvme", Durability::nvme));
}
}  // namespace
}  // namespace terrace::e2e
