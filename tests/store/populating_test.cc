// Goal: a store has all of its DRAM from its start: it neither evicts nor refuses while it still
// populates slabs. Method: a seccomp filter holds the populating thread in its first system call.
#include <gtest/gtest.h>
#include <linux/filter.h>
#include <linux/seccomp.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <array>
#include <thread>

#include "base/system/handle.h"
#include "tests/sim/dram_store_fixture.h"

namespace terrace {
namespace {

/// Holds madvise(MADV_POPULATE_WRITE) in this thread and in those that it starts, until the result
/// is closed. Below 0: the kernel refuses.
int hold_populating() {
  // The headers of Linux 4.18 lack these.
  constexpr uint32_t kPopulateWrite = 23;
  constexpr uint32_t kNotifyListener = 0x7fc00000;
  constexpr uint32_t kNewListener = 8;
  std::array<sock_filter, 6> filter = {{
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(seccomp_data, nr)),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, SYS_madvise, 0, 3),
      BPF_STMT(BPF_LD | BPF_W | BPF_ABS, offsetof(seccomp_data, args[2])),
      BPF_JUMP(BPF_JMP | BPF_JEQ | BPF_K, kPopulateWrite, 0, 1),
      BPF_STMT(BPF_RET | BPF_K, kNotifyListener),
      BPF_STMT(BPF_RET | BPF_K, SECCOMP_RET_ALLOW),
  }};
  const sock_fprog program{filter.size(), filter.data()};
  ::prctl(PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0);
  return static_cast<int>(::syscall(SYS_seccomp, SECCOMP_SET_MODE_FILTER, kNewListener, &program));
}

class PopulatingTest : public testing::DramStoreTest {
 protected:
  static constexpr uint64_t kObjects = 20;  // they need all three slabs
  static testing::TestObject object(uint64_t n) { return testing::TestObject(n, {7 * kMiB}); }

  void fill_while_populating() {
    const Fd held(hold_populating());
    if (held.get() < 0) GTEST_SKIP() << "the kernel is too old, or has a seccomp listener already";
    populate_memory_ = true;
    open(192 * kMiB);
    for (uint64_t n = 0; n < kObjects; ++n) {
      EXPECT_EQ(driver_->put(object(n), Durability::memory).to_string(), "OK") << n;
    }
    EXPECT_EQ(store_->metrics().slabs_populating.get(), 3U);
    EXPECT_EQ(store_->metrics().evictions[kDram].get(), 0U);
    for (uint64_t n = 0; n < kObjects; ++n) EXPECT_TRUE(driver_->get(object(n)).ok()) << n;
  }
};

TEST_F(PopulatingTest, puts_that_overtake_the_populating_thread_evict_nothing) {
  // A thread keeps its filter, and a loop stays on one thread.
  std::thread([this] {
    fill_while_populating();
    TearDown();
    loop_.reset();
  }).join();
}
}  // namespace
}  // namespace terrace
