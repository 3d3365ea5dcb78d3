// Goal: the controller knows who is a member and in which state, also after its restart, the loss
// of its data and a takeover. Method: real controllers, nodes and etcd; single heartbeats where a
// test needs to see the reply.
#include <arpa/inet.h>
#include <gtest/gtest.h>
#include <sys/socket.h>
#include <unistd.h>

#include <array>
#include <filesystem>
#include <fstream>
#include <thread>

#include "base/system/handle.h"
#include "tests/e2e/harness.h"
#include "tests/e2e/reserved_port.h"
#include "tests/fleet/controller_caller.h"
#include "tests/fleet/server_process.h"

namespace terrace::e2e {
namespace {
using ControllerStub = ControllerCaller::Stub;
constexpr std::chrono::seconds kMembersPatience{30};

/// The first letter of each member's state.
std::string state_letters(const ClusterView& view) {
  std::string letters;
  for (const ClusterMember& member : view.members) letters += name_of(member.state)[0];
  return letters;
}

std::string metrics_page_of(const ControllerProcess& controller) {
  const Fd fd(::socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0));
  sockaddr_in address{};
  address.sin_family = AF_INET;
  address.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  address.sin_port = htons(controller.metrics_port());
  EXPECT_EQ(::connect(fd.get(), reinterpret_cast<sockaddr*>(&address), sizeof(address)), 0);
  constexpr std::string_view kGet = "GET /metrics HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
  EXPECT_GT(::write(fd.get(), kGet.data(), kGet.size()), 0);
  std::string page;
  std::array<char, 4096> part{};
  for (ssize_t got = 0; (got = ::read(fd.get(), part.data(), part.size())) > 0;) {
    page.append(part.data(), static_cast<size_t>(got));
  }
  return page;
}

class ControllerMembers : public ::testing::Test {
 protected:
  /// On the port of the one before, if there was one.
  void start_controller(std::vector<std::string> flags = {}) {
    flags.insert(flags.end(), {"--data-directory", data_, "--control-port", port_.text()});
    if (controller_ != nullptr) controller_->process().end(SIGKILL);
    controller_ = std::make_unique<ControllerProcess>(scratch_.path(), flags);
    caller_ = std::make_unique<ControllerCaller>(controller_->endpoint());
  }
  static std::unique_ptr<NodeProcess> join(const std::string& name, const std::string& controller) {
    return std::make_unique<NodeProcess>(
        std::vector<std::string>{"--join", controller, "--node-id", name, "--dram-bytes", "64MiB"});
  }
  /// Waits until the members have these states, and returns the view.
  ClusterView view_with(const std::string& states) {
    ClusterView view;
    holds_within(kMembersPatience, [&] { return state_letters(view = caller_->view()) == states; });
    EXPECT_EQ(state_letters(view), states);
    return view;
  }
  StatusOr<proto::HeartbeatReply> beat(const ClusterMember& member) {
    return caller_->call(&ControllerStub::Heartbeat, ControllerCaller::heartbeat_of(member));
  }
  static ClusterMember member(const std::string& name, const std::string& host) {
    return {name, host + ".invalid:7410", 1, "", "", NodeState::up};
  }

  const ReservedPort port_;
  ScratchDirectory scratch_;
  const std::string data_ = scratch_.path() + "/data";
  std::unique_ptr<ControllerProcess> controller_;
  std::unique_ptr<ControllerCaller> caller_;
};

TEST_F(ControllerMembers, nodes_join_die_drain_and_leave_and_outlast_the_controller) {
  start_controller();
  std::vector<std::unique_ptr<NodeProcess>> nodes;
  for (const char* name : {"a", "b", "c", "d"})
    nodes.push_back(join(name, controller_->endpoint()));
  const ClusterView joined = view_with("uuuu");
  ASSERT_EQ(joined.members.size(), 4u);
  EXPECT_EQ(joined.members[1].endpoint, nodes[1]->endpoint());
  const auto drained = caller_->set_state("b", NodeState::draining);
  ASSERT_TRUE(drained.ok()) << drained.status().to_string();
  EXPECT_EQ(ControllerCaller::decoded(drained->view()).members[1].state, NodeState::draining);
  EXPECT_GT(drained->nodes(1).capacity_bytes(), 0u);
  EXPECT_TRUE(drained->nodes(1).has_seen_ms_ago());
  nodes[3]->kill();
  view_with("udus");
  const std::string page = metrics_page_of(*controller_);
  for (const char* line : {"terrace_controller_members{state=\"suspect\"} 1\n",
                           "terrace_controller_member_state{node=\"b\",state=\"draining\"} 1\n",
                           "terrace_controller_calls_total{call=\"set_node_state\"} 1\n"}) {
    EXPECT_NE(page.find(line), std::string::npos) << line << page;
  }
  controller_->process().line_with("event=member_changed node=\"d\" state=suspect was=up");
  EXPECT_TRUE(caller_->set_state("d", NodeState::gone).ok());
  const ClusterView before = view_with("udug");

  start_controller();
  EXPECT_EQ(caller_->view(), before);

  controller_->process().end(SIGKILL);
  std::ofstream(data_ + "/MEMBERS", std::ios::app) << "damage";
  start_controller();
  controller_->process().line_with("event=members_damaged");
  EXPECT_GT(view_with("udu").epoch, joined.epoch + 1);  // the nodes have seen at least the drain
}

TEST_F(ControllerMembers, a_takeover_keeps_the_view_and_etcd_stores_it_first) {
  if (!EtcdProcess::installed()) GTEST_SKIP() << "no etcd: install it with tools/setup --etcd";
  EtcdProcess etcd(scratch_.path());
  const std::vector<std::string> flags = {"--etcd", etcd.config().endpoints};
  ControllerProcess first(scratch_.path(), flags);
  first.process().line_with("event=controller_leads");
  ControllerProcess second(scratch_.path(), flags);
  const auto a = join("a", first.endpoint() + "," + second.endpoint());
  const auto b = join("b", second.endpoint());  // the follower names the leader
  caller_ = std::make_unique<ControllerCaller>(first.endpoint());
  view_with("uu");
  EXPECT_TRUE(caller_->set_state("a", NodeState::draining).ok());
  const ClusterView before = view_with("du");

  caller_ = std::make_unique<ControllerCaller>(second.endpoint());
  EXPECT_EQ(caller_->set_state("b", NodeState::gone)->leader(), first.endpoint());
  first.process().end(SIGTERM);
  EXPECT_EQ(view_with("du"), before);
  EXPECT_TRUE(holds_within(kMembersPatience, [&] {
    const auto status = caller_->call(&ControllerStub::ClusterStatus);
    return status->nodes(0).has_seen_ms_ago() && status->nodes(1).has_seen_ms_ago();
  }));
  EXPECT_EQ(caller_->view(), before);

  etcd.stop();
  (void)beat(member("c", "c"));
  second.process().line_with("event=member_store_failed");
  EXPECT_EQ(caller_->view().find("c"), nullptr);
}

TEST_F(ControllerMembers, a_node_with_dev_is_a_controller_too) {
  const NodeProcess inside({"--dram-bytes", "64MiB"});
  const auto node = join("a", inside.endpoint());
  caller_ = std::make_unique<ControllerCaller>(inside.endpoint());
  view_with("u");
}

TEST_F(ControllerMembers, wrong_calls_are_refused_with_their_cause) {
  // printf %s secret | sha256sum
  start_controller({"--dev=false", "--token-sha256",
                    "2bb80d537b1da3e38bd30361aa855686bde0eacd7162fef6a25fe97bf527a25b"});
  const auto refuses = [](const Status& status, StatusCode code, const std::string& cause) {
    EXPECT_EQ(status.code(), code) << status.to_string();
    EXPECT_NE(status.message().find(cause), std::string::npos) << status.message();
  };
  refuses(beat(member("a", "one")).status(), StatusCode::kUnauthenticated, "token");
  refuses(caller_->set_state("a", NodeState::gone).status(), StatusCode::kUnauthenticated, "token");
  refuses(caller_->call(&ControllerStub::ClusterStatus).status(), StatusCode::kUnauthenticated,
          "token");
  caller_ = std::make_unique<ControllerCaller>(controller_->endpoint(), "secret");
  EXPECT_TRUE(holds_within(kMembersPatience, [&] { return beat(member("a", "one")).ok(); }));
  refuses(beat(member("a", "two")).status(), StatusCode::kAlreadyExists, "one.invalid:7410");
  refuses(beat(member("a\nb", "two")).status(), StatusCode::kInvalidArgument, "a\\x0ab");
  refuses(beat(member(std::string(400, 'n'), "two")).status(), StatusCode::kInvalidArgument, "350");
  refuses(beat(member("", "two")).status(), StatusCode::kInvalidArgument, "no name");
  refuses(caller_->set_state("a", NodeState::suspect).status(), StatusCode::kInvalidArgument, "up");
}

TEST_F(ControllerMembers, the_reports_of_a_hundred_nodes_are_merged_together) {
  constexpr int kNodes = 100;
  start_controller({"--merge-period-ms", "500"});
  std::vector<std::thread> nodes;
  nodes.reserve(kNodes);
  for (int i = 0; i < kNodes; ++i) {
    nodes.emplace_back([this, i] {
      ControllerCaller node(controller_->endpoint());
      const auto report = ControllerCaller::report_of("n" + std::to_string(i));
      EXPECT_TRUE(node.call(&ControllerStub::Exchange, report).ok());
    });
  }
  for (std::thread& node : nodes) node.join();
  const auto status = caller_->call(&ControllerStub::ControllerStatus);
  ASSERT_EQ(status->nodes_size(), kNodes);
  for (const auto& node : status->nodes()) EXPECT_EQ(node.merged() - node.clipped(), 1u);
  EXPECT_LT(status->parameters().number(), uint64_t{kNodes});
}
}  // namespace
}  // namespace terrace::e2e
