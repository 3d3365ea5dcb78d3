// Goal: at most one node has a lease, and tokens only grow. A holder that dies loses the lease when
// it expires, and not before. A holder that has lost it gets an error. Method: several threads,
// each with its own medium on the same directory, and leases of 0.6 s. Some files have the times of
// clocks that are four hours apart.
#include "storage/shared/medium/shared_lease.h"

#include <gtest/gtest.h>
#include <sys/stat.h>

#include <atomic>
#include <cerrno>
#include <cstdlib>
#include <ctime>
#include <filesystem>
#include <map>
#include <mutex>
#include <set>
#include <thread>

#include "base/identity.h"
#include "storage/shared/medium/shared_directory.h"
#include "storage/shared/medium/shared_names.h"
#include "tests/sim/faulty_files.h"

namespace terrace {
namespace {

constexpr Nanos kTtl = milliseconds(600);

/// Sets the times of files by this machine's clock, as CephFS and Lustre do. The clock is wrong.
class OwnClockFiles final : public FileCalls {
 public:
  explicit OwnClockFiles(int64_t wrong_s) : wrong_s_(wrong_s) {}
  ssize_t write(int fd, std::span<const iovec> pieces) override {
    const ssize_t put = FileCalls::write(fd, pieces);
    return touch(fd) == 0 ? put : -EIO;
  }
  int touch(int fd) override {
    timespec now{};
    ::clock_gettime(CLOCK_REALTIME, &now);
    now.tv_sec += wrong_s_;
    const timespec times[2] = {now, now};
    return ::futimens(fd, times) == 0 ? 0 : -errno;
  }

 private:
  const int64_t wrong_s_;
};

class SharedLeaseTest : public ::testing::Test {
 protected:
  void SetUp() override {
    std::string pattern = std::filesystem::temp_directory_path() / "terrace-lease-XXXXXX";
    path_ = ::mkdtemp(pattern.data());
  }
  void TearDown() override { std::filesystem::remove_all(path_); }
  std::shared_ptr<SharedMedium> medium() {
    return SharedDirectory::make(path_, std::make_unique<FileCalls>(), &clock_);
  }
  void pass(Nanos time) {
    const Nanos until = clock_.now() + time;
    while (clock_.now() < until) std::this_thread::yield();
  }
  /// As the node that `medium` belongs to, which remembers what it saw.
  StatusOr<SharedLease> claim(const std::shared_ptr<SharedMedium>& medium, const std::string& name,
                              Nanos ttl) {
    return claim_lease(medium.get(), name, ttl, clock_, &seen_[medium.get()]);
  }
  SystemClock clock_;
  std::string path_;
  std::map<SharedMedium*, LeaseSight> seen_;  // set before threads start
};

TEST_F(SharedLeaseTest, one_has_it_until_it_lets_go) {
  const auto one = medium();
  const auto other = medium();
  const auto lease = claim(one, "work", seconds(30));
  ASSERT_TRUE(lease.ok()) << lease.status().to_string();
  EXPECT_EQ(claim(other, "work", kTtl).status().code(), StatusCode::kAborted);
  EXPECT_TRUE(claim(other, "works", kTtl).ok());  // another name
  EXPECT_TRUE(renew_lease(one.get(), *lease).ok());
  release_lease(one.get(), *lease);
  const auto next = claim(other, "work", seconds(30));
  ASSERT_TRUE(next.ok()) << next.status().to_string();
  EXPECT_GT(next->token, lease->token);
  EXPECT_EQ(renew_lease(one.get(), *lease).code(), StatusCode::kAborted);
  release_lease(one.get(), *lease);  // it has lost this lease
  EXPECT_EQ(claim(one, "work", kTtl).status().code(), StatusCode::kAborted);
}

TEST_F(SharedLeaseTest, who_does_not_renew_loses_it) {
  const auto one = medium();
  const auto other = medium();
  const auto lease = claim(one, "work", kTtl);
  ASSERT_TRUE(lease.ok());
  for (int i = 0; i < 6; ++i) {  // three times its validity
    pass(kTtl / 2);
    EXPECT_TRUE(renew_lease(one.get(), *lease).ok());
    EXPECT_EQ(claim(other, "work", kTtl).status().code(), StatusCode::kAborted);
  }
  pass(kTtl + milliseconds(50));  // it has seen the last renewal in the loop
  const auto next = claim(other, "work", kTtl);
  ASSERT_TRUE(next.ok()) << next.status().to_string();
  EXPECT_EQ(next->token, lease->token + 1);
  EXPECT_EQ(renew_lease(one.get(), *lease).code(), StatusCode::kAborted);
}

TEST_F(SharedLeaseTest, clocks_that_differ_give_it_to_one_only) {
  const std::shared_ptr<SharedMedium> one =
      SharedDirectory::make(path_, std::make_unique<OwnClockFiles>(-7200), &clock_);
  const std::shared_ptr<SharedMedium> other =
      SharedDirectory::make(path_, std::make_unique<OwnClockFiles>(7200), &clock_);
  for (const auto& [holder, rival] : {std::pair(one, other), std::pair(other, one)}) {
    const auto lease = claim(holder, "work", kTtl);
    ASSERT_TRUE(lease.ok()) << lease.status().to_string();
    for (int i = 0; i < 4; ++i) {
      EXPECT_EQ(claim(rival, "work", kTtl).status().code(), StatusCode::kAborted);
      pass(kTtl / 3);
      EXPECT_TRUE(renew_lease(holder.get(), *lease).ok());
    }
    EXPECT_EQ(claim(rival, "work", kTtl).status().code(), StatusCode::kAborted);
    pass(kTtl + milliseconds(50));
    const auto next = claim(rival, "work", kTtl);
    ASSERT_TRUE(next.ok()) << "the holder died";
    release_lease(rival.get(), *next);
  }
}

TEST_F(SharedLeaseTest, of_many_who_want_it_one_has_it_and_tokens_grow) {
  std::atomic<int> holding{0};
  std::atomic<int> most{0};
  std::mutex mutex;
  std::set<uint64_t> tokens;
  std::vector<std::thread> threads;
  threads.reserve(6);
  for (int i = 0; i < 6; ++i) {
    threads.emplace_back([&] {
      const auto mine = medium();
      LeaseSight seen;
      bool had_it = false;  // a holder can lose its CPU for all 60 attempts of the others
      for (int n = 0; n < 60 || (!had_it && !HasFailure()); ++n) {
        const auto lease = claim_lease(mine.get(), "work", seconds(30), clock_, &seen);
        if (!lease.ok()) {
          EXPECT_EQ(lease.status().code(), StatusCode::kAborted) << lease.status().to_string();
          continue;
        }
        had_it = true;
        const int now = ++holding;
        if (now > most.load()) most.store(now);
        {
          const std::lock_guard lock(mutex);
          EXPECT_TRUE(tokens.insert(lease->token).second) << "token " << lease->token << " twice";
        }
        --holding;
        release_lease(mine.get(), *lease);
      }
    });
  }
  for (std::thread& thread : threads) thread.join();
  EXPECT_EQ(most.load(), 1);
  EXPECT_GT(tokens.size(), 5u);
}

TEST_F(SharedLeaseTest, a_holder_that_died_before_it_wrote_is_waited_for) {
  const auto one = medium();
  const std::string folder = shared_lease_folder(shared_folder_of(sha256("work")));
  ASSERT_TRUE(one->create(folder + "/work." + shared_token(7), "").ok());
  EXPECT_EQ(claim(one, "work", kTtl).status().code(), StatusCode::kAborted);
  pass(milliseconds(2100));
  const auto next = claim(one, "work", kTtl);
  ASSERT_TRUE(next.ok()) << next.status().to_string();
  EXPECT_EQ(next->token, 8u);
}

TEST_F(SharedLeaseTest, old_ones_are_forgotten) {
  const auto one = medium();
  const auto lease = claim(one, "work", kTtl);
  ASSERT_TRUE(lease.ok());
  const uint32_t folder = shared_folder_of(sha256("work"));
  EXPECT_EQ(*forget_leases(one.get(), folder, seconds(30), [] { return true; }), 0u);
  pass(kTtl);
  EXPECT_EQ(*forget_leases(one.get(), folder, kTtl, [] { return true; }), 1u);
  EXPECT_EQ(renew_lease(one.get(), *lease).code(), StatusCode::kAborted);
}

TEST_F(SharedLeaseTest, a_file_that_cannot_be_made_durable_does_not_hold_its_name) {
  const auto faults = std::make_shared<testing::FileFaults>();
  const std::shared_ptr<SharedMedium> faulty =
      SharedDirectory::make(path_, std::make_unique<testing::FaultyFiles>(faults), &clock_);
  for (const uint64_t call : {1u, 2u, 3u, 4u}) {  // after open(): write, fsync, and the folder's
    faults->fail(call, ENOSPC, false);
    EXPECT_EQ(faulty->create("lease", "holder").code(), StatusCode::kResourceExhausted) << call;
    EXPECT_FALSE(std::filesystem::exists(path_ + "/lease")) << call;
  }
  faults->reset();
  faults->close_error = EIO;  // as NFS and quotas report lost data
  EXPECT_EQ(faulty->create("lease", "holder").code(), StatusCode::kUnavailable);
  faults->reset();
  EXPECT_TRUE(faulty->create("lease", "holder").ok());
}
}  // namespace
}  // namespace terrace
