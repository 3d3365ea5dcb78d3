// Goal: systemd hears that the node is ready, that its loop runs, and that it stops; nothing harms
// a node without systemd. Method: a socket in place of systemd's.
#include "server/service/service_notifier.h"

#include <gtest/gtest.h>
#include <sys/socket.h>
#include <unistd.h>

#include "server/node/warm_restart/fd_packet.h"
#include "transport/shm/shm_connection.h"

namespace terrace {
namespace {

class ServiceNotifierTest : public ::testing::Test {
 protected:
  void SetUp() override {
    facts.notify_socket = "@terrace-notifier-test-" + std::to_string(::getpid());
    const auto address = parse_unix_address(facts.notify_socket);
    ASSERT_EQ(::bind(systemd.get(), address->get(), address->length), 0);
    auto made = Loop::create(Loop::Options(), &clock);
    ASSERT_TRUE(made.ok()) << made.status().to_string();
    loop = *std::move(made);
  }
  std::string heard() const {
    const auto packet = receive_packet(systemd, 100);
    return packet.ok() ? packet->bytes : packet.status().to_string();
  }

  SystemClock clock;
  std::unique_ptr<Loop> loop;
  SystemdEnvironment facts;
  const Fd systemd{::socket(AF_UNIX, SOCK_DGRAM | SOCK_CLOEXEC, 0)};
};

TEST_F(ServiceNotifierTest, reports_that_the_loop_runs_until_it_stops) {
  facts.watchdog_us = "2000";
  facts.watchdog_pid = std::to_string(::getpid());
  ServiceNotifier notifier(facts, loop.get());
  EXPECT_EQ(heard(), "READY=1\n");
  EXPECT_EQ(heard(), "WATCHDOG=1\n");
  const Nanos begin = clock.now();
  for (int i = 0; i < 21; ++i) {
    while (loop->turn(seconds(1)) == 0) continue;
    EXPECT_EQ(heard(), "WATCHDOG=1\n");
  }
  // The first of them may have been due before `begin`. A busy machine only adds time.
  EXPECT_GE(clock.now() - begin, milliseconds(20)) << "twice in the interval, not more often";
  notifier.stopping();
  EXPECT_EQ(heard(), "STOPPING=1\n");
}

TEST_F(ServiceNotifierTest, a_watchdog_for_another_process_is_left_alone) {
  facts.watchdog_us = "2000";
  facts.watchdog_pid = "1";
  ServiceNotifier notifier(facts, loop.get());
  notifier.stopping();
  EXPECT_EQ(heard(), "READY=1\n");
  EXPECT_EQ(heard(), "STOPPING=1\n");
}

TEST_F(ServiceNotifierTest, a_node_runs_without_systemd) {
  facts.notify_socket = "@terrace-nothing-listens-here";
  ServiceNotifier(facts, loop.get()).stopping();
  ServiceNotifier(SystemdEnvironment(), loop.get()).stopping();
}
}  // namespace
}  // namespace terrace
