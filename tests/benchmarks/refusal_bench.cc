// Goal: a call for a node that is gone costs at most 50 us. Method: the time of 1,000 lookups,
// without the time in which this thread was ready and other processes had the CPUs.
#include <gtest/gtest.h>

#include <cstdio>
#include <fstream>

#include "client/testing/client_fixture.h"

namespace terrace {
namespace {

class RefusalCost : public ClientFixture {
 protected:
  StatusOr<OpId> look_up() { return client_->lookup(ns_, std::vector{key_of(1)}, {}); }
  Nanos own_time() const {
    int64_t running_ns = 0, ready_ns = 0;
    std::ifstream("/proc/thread-self/schedstat") >> running_ns >> ready_ns;
    return clock_.now() - Nanos(ready_ns);
  }
  const SystemClock clock_{};
};

TEST_F(RefusalCost, is_at_most_50_us_for_a_node_that_is_gone) {
  {
    const std::lock_guard lock(control_->mutex);
    control_->node = nullptr;
  }
  node_->drop_peers();
  const Nanos give_up = clock_.now() + seconds(10);
  for (StatusOr<OpId> op = look_up(); op.ok(); op = look_up()) {
    finish(op);
    ASSERT_LT(clock_.now(), give_up) << "the client does not skip the node";
  }
  constexpr int kCalls = 1000;
  const Nanos begin = own_time();
  for (int i = 0; i < kCalls; ++i) ASSERT_EQ(look_up().status().code(), StatusCode::kUnavailable);
  const Nanos each = (own_time() - begin) / kCalls;
  std::printf("%ld ns for a call\n", each.count());
  EXPECT_LT(each, microseconds(50));
}
}  // namespace
}  // namespace terrace
