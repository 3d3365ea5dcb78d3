// Goal: if callers on several nodes miss a chunk, one of them computes it and the others get it. If
// the holder of the right is killed, the chunk is computed at most once more, and not again after
// it was published. Method: three processes, each with a store, use one directory. They have 1,000
// misses on 100 chunks at once, and append each computed chunk to a common log. A second test also
// kills processes.
#include "storage/shared/single_flight.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <map>

#include "base/limits.h"
#include "base/system/prng.h"
#include "storage/shared/medium/shared_directory.h"
#include "tests/sim/store_driver.h"

namespace terrace {
namespace {
using testing::StoreDriver;
using testing::TestObject;
using testing::Waiting;

constexpr uint64_t kChunks = 100;

TestObject chunk(uint64_t n) {
  return TestObject(n, {20'000 + 97 * n});
}

/// One caller: misses a chunk, and either computes it or waits and reads it.
struct Caller {
  uint64_t n = 0;
  HeldRight right;
  Waiting waiting;
  bool over = false;
};

/// A node, for a process of its own. It records the chunks that it computes in a log in the shared
/// directory.
class TestProcess {
 public:
  explicit TestProcess(const std::string& path) : path_(path) {
    StoreConfig config;
    config.dram_bytes = 32 * kMiB;
    config.slab_bytes = 32 * kMiB;
    config.populate_memory = false;
    config.lock_memory = false;
    config.shared_directory = path;
    config.shared_bytes_max = kGiB;
    config.shared_list_period = milliseconds(100);
    config.shared_generate_lease = milliseconds(1500);
    store_ = *ChunkStore::open(config, loop_.get(), {}, nullptr,
                               SharedDirectory::make(path, std::make_unique<FileCalls>(), &clock_));
    store_->name_namespace(NamespaceId{1}, ChunkKey{{std::byte{5}}});
    driver_ = std::make_unique<StoreDriver>(store_.get(), [this] {
      loop_->turn(milliseconds(1));
      return true;
    });
  }
  ~TestProcess() {
    (void)driver_->close();
    driver_.reset();
    store_.reset();
  }
  /// Has `misses` misses at once, over all chunks. Returns 0 if every caller got the right bytes.
  int run(uint64_t misses, uint64_t seed) {
    Prng prng(seed);
    std::vector<std::unique_ptr<Caller>> callers;
    for (uint64_t i = 0; i < misses; ++i) {
      callers.push_back(std::make_unique<Caller>());
      callers.back()->n = i < kChunks ? i : prng.below(kChunks);
    }
    for (const auto& each : callers) ask(each.get());
    const Nanos give_up = clock_.now() + seconds(40);
    for (size_t left = callers.size(); left > 0;) {
      if (clock_.now() > give_up) return 3;
      loop_->turn(milliseconds(1));
      for (const auto& each : callers) {
        if (each->over || !each->waiting.over()) continue;
        const int done = serve(each.get());
        if (done > 1) return done;
        left -= each->over ? 1 : 0;
      }
    }
    return 0;
  }

 private:
  void ask(Caller* caller) {
    caller->waiting.calls = 0;
    const Status started =
        store_->generate_or_wait(NamespaceId{1}, chunk(caller->n).key, seconds(30), seconds(30),
                                 &caller->right, &caller->waiting);
    if (!started.ok()) caller->waiting.done(started);
  }
  int serve(Caller* caller) {
    if (!caller->waiting.status.ok()) return 4;
    const TestObject object = chunk(caller->n);
    if (caller->right) {
      const std::string line = std::to_string(caller->n) + "\n";
      const Fd log(::open((path_ + "/LOG").c_str(), O_WRONLY | O_APPEND | O_CREAT, 0600));
      if (::write(log.get(), line.data(), line.size()) < 0) return 5;
      const Status put = driver_->put(object, Durability::shared);
      if (!put.ok() && put.code() != StatusCode::kAlreadyExists) return 6;
      caller->right = HeldRight();
      caller->over = true;
      return 0;
    }
    const Status read = driver_->get(object);
    caller->over = read.ok();
    if (read.code() == StatusCode::kInternal) return 7;  // a wrong byte
    if (!read.ok()) ask(caller);                         // the copy is gone again
    return 0;
  }

  SystemClock clock_;
  const std::string path_;
  std::unique_ptr<Loop> loop_ = *Loop::create({.ring_entries = 64}, &clock_);
  std::unique_ptr<ChunkStore> store_;
  std::unique_ptr<StoreDriver> driver_;
};

class SharedGenerationsTest : public ::testing::Test {
 protected:
  SharedGenerationsTest() {
    std::string pattern = std::filesystem::temp_directory_path() / "terrace-generate-XXXXXX";
    path_ = ::mkdtemp(pattern.data());
  }
  ~SharedGenerationsTest() override { std::filesystem::remove_all(path_); }
  /// Starts a process. Forking is safe, because this process has no other threads.
  pid_t start(uint64_t misses, uint64_t seed) {
    const pid_t pid = ::fork();
    if (pid != 0) return pid;
    int result = 0;
    {
      TestProcess process(path_);
      result = process.run(misses, seed);
    }
    ::_exit(result);
  }
  static int wait(pid_t pid) {
    int status = 0;
    ::waitpid(pid, &status, 0);
    return status;
  }
  std::map<uint64_t, int> computed() const {
    std::map<uint64_t, int> counts;
    std::ifstream log(path_ + "/LOG");
    for (uint64_t n = 0; log >> n;) ++counts[n];
    return counts;
  }
  std::string path_;
};

TEST_F(SharedGenerationsTest, a_thousand_misses_of_three_processes_are_a_hundred_generations) {
  std::vector<pid_t> processes;
  for (uint64_t i = 0; i < 3; ++i) processes.push_back(start(i == 0 ? 334 : 333, i + 1));
  for (const pid_t pid : processes) EXPECT_EQ(wait(pid), 0);
  const auto counts = computed();
  EXPECT_EQ(counts.size(), kChunks);
  for (const auto& [n, count] : counts) EXPECT_EQ(count, 1) << "chunk " << n;
}

TEST_F(SharedGenerationsTest, killed_holders_cost_one_more_each) {
  Prng prng(11);
  int kills = 0;
  std::vector<pid_t> processes;
  for (uint64_t i = 0; i < 3; ++i) processes.push_back(start(300, i + 1));
  for (uint64_t round = 0; round < 12; ++round) {
    SystemClock clock;
    const Nanos until = clock.now() + milliseconds(static_cast<int64_t>(10 + prng.below(60)));
    while (clock.now() < until) ::usleep(500);
    pid_t& victim = processes[prng.below(processes.size())];
    ::kill(victim, SIGKILL);
    if (WIFSIGNALED(wait(victim))) ++kills;
    victim = start(300, round + 10);
  }
  for (const pid_t pid : processes) EXPECT_EQ(wait(pid), 0);
  const auto counts = computed();
  EXPECT_EQ(counts.size(), kChunks);
  int more = 0;
  for (const auto& [n, count] : counts) more += count - 1;
  // A process computes one chunk at a time, but holds the rights to others meanwhile.
  std::printf("kills %d, generations beyond the first %d\n", kills, more);
  EXPECT_LE(more, kills);
  EXPECT_GT(kills, 5);
}
}  // namespace
}  // namespace terrace
