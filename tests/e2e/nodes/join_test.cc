// Goal: a node joins with one option, and passes the cluster view on, also without a controller.
// Only a token with any_tenant acts for other tenants. Method: gRPC calls to real programs.
#include <grpcpp/grpcpp.h>
#include <gtest/gtest.h>
#include <signal.h>

#include <fstream>
#include <optional>
#include <set>

#include "base/clock.h"
#include "base/identity.h"
#include "proto/control.grpc.pb.h"
#include "proto/controller.grpc.pb.h"
#include "proto/message_kind.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {
namespace {

template <class Stub, class Request, class Reply>
grpc::StatusCode call_server(const NodeProcess& server, const std::string& token,
                             grpc::Status (Stub::*method)(grpc::ClientContext*, const Request&,
                                                          Reply*),
                             const Request& request, Reply* reply) {
  Stub stub(grpc::CreateChannel(server.endpoint(), grpc::InsecureChannelCredentials()));
  grpc::ClientContext context;
  if (!token.empty()) context.AddMetadata("authorization", "Bearer " + token);
  return (stub.*method)(&context, request, reply).error_code();
}

/// Without a secret if the node refuses.
proto::OpenSessionReply session_on(const NodeProcess& node, const std::string& token = "",
                                   const std::string& tenant = "", uint64_t epoch = 0) {
  proto::OpenSessionRequest request;
  request.set_protocol_version(kProtocolVersion);
  request.set_tenant(tenant);
  request.set_cluster_epoch(epoch);
  proto::OpenSessionReply reply;
  call_server(node, token, &proto::Control::Stub::OpenSession, request, &reply);
  return reply;
}

proto::ClusterView view_on(const NodeProcess& node, const std::string& secret, uint64_t epoch = 0,
                           grpc::StatusCode expected = grpc::OK) {
  proto::GetClusterViewRequest request;
  request.set_secret(secret);
  request.set_cluster_epoch(epoch);
  proto::GetClusterViewReply reply;
  EXPECT_EQ(call_server(node, "", &proto::Control::Stub::GetClusterView, request, &reply),
            expected);
  return reply.cluster();
}

TEST(JoinTest, nodes_pass_the_view_on_also_after_a_restart_without_a_controller) {
  const ScratchDirectory scratch;
  DevController controller;
  const std::vector<std::string> flags = {
      "--join",           controller.endpoint(), "--dram-bytes", "64MiB",
      "--data-directory", scratch.path(),        "--nvme-bytes", "192MiB"};
  std::optional<NodeProcess> node(flags);
  DevController frozen;
  frozen.signal(SIGSTOP);
  const NodeProcess other({"--join", frozen.endpoint() + "," + controller.endpoint(),
                           "--dram-bytes", "8MiB", "--weight", "2.5", "--failure-domain", "rack 1",
                           "--advertise", "localhost", "--node-id", "node-0"});
  const proto::OpenSessionReply first = session_on(*node);
  EXPECT_TRUE(first.takes_prompts() && first.joins());
  proto::ClusterView view;
  ASSERT_TRUE(holds_within(seconds(25), [&] {
    view = view_on(*node, first.secret());
    return view.members_size() == 2;
  }));
  EXPECT_EQ(view.members(0).name(), first.node_id());
  EXPECT_EQ(view.members(0).endpoint(), node->endpoint());
  EXPECT_NEAR(view.members(0).weight(), 0.25, 0.02);
  EXPECT_EQ(view.members(1).name(), "node-0");
  EXPECT_EQ(view.members(1).endpoint(), "localhost:" + std::to_string(other.control_port()));
  EXPECT_EQ(view.members(1).weight(), 2.5);
  EXPECT_EQ(view.members(1).failure_domain(), "rack 1");
  EXPECT_EQ(node->metric("terrace_cluster_controller_silent"), 0);
  EXPECT_EQ(view_on(*node, "unknown secret", 0, grpc::UNAUTHENTICATED).epoch(), 0u);

  controller.signal(SIGSTOP);
  ASSERT_TRUE(holds_within(seconds(20),
                           [&] { return node->metric("terrace_cluster_controller_silent") == 1; }));
  EXPECT_GE(node->metric("terrace_cluster_heartbeat_failures_total"), 1);
  view = session_on(*node).cluster();
  EXPECT_EQ(node->metric("terrace_cluster_epoch"), static_cast<double>(view.epoch()));
  EXPECT_FALSE(session_on(*node, "", "", view.epoch()).has_cluster());
  EXPECT_EQ(view_on(*node, "", view.epoch()).epoch(), 0u);
  node->signal(SIGTERM);
  ASSERT_EQ(node->wait(), 0);
  node.emplace(flags);
  const proto::OpenSessionReply again = session_on(*node);
  EXPECT_EQ(again.node_id(), first.node_id());
  EXPECT_EQ(again.cluster().SerializeAsString(), view.SerializeAsString());

  node.reset();
  std::vector<std::string> moved = flags;
  moved[1] = other.endpoint();  // stands for the controller of another cluster
  node.emplace(moved);
  EXPECT_FALSE(session_on(*node).has_cluster());
}

TEST(JoinTest, nodes_that_only_learn_have_different_names_at_the_controller) {
  const DevController controller;
  const std::vector<std::string> flags = {"--controller", controller.endpoint(),    "--dram-bytes",
                                          "8MiB",         "--controller-period-ms", "100"};
  const NodeProcess one(flags), two(flags);
  EXPECT_TRUE(holds_within(seconds(20), [&] {
    proto::ControllerStatusReply status;
    call_server(controller, "", &proto::Controller::Stub::ControllerStatus,
                proto::ControllerStatusRequest(), &status);
    return status.nodes_size() == 2;
  }));
  EXPECT_EQ(session_on(one).node_id(), "node-0");
  EXPECT_FALSE(session_on(one).joins());
}

TEST(JoinTest, only_a_token_with_any_tenant_acts_for_other_tenants) {
  const ScratchDirectory scratch;
  const std::string file = scratch.path() + "/node.toml";
  std::ofstream(file) << "[[token]]\ntenant = 'ops'\nadmin = true\nsha256 = '"
                      << sha256("admin").hex() << "'\n[[token]]\ntenant = 'ops'\n"
                      << "any_tenant = true\nsha256 = '" << sha256("any").hex() << "'\n";
  const NodeProcess node({"--dev=false", "--config", file, "--dram-bytes", "8MiB"});
  EXPECT_TRUE(session_on(node, "admin", "chat").secret().empty());
  for (const char* const tenant : {"chat", ""}) {
    proto::OpenNamespaceRequest open;
    open.set_secret(session_on(node, "any", tenant).secret());
    open.set_name("files");
    open.set_fingerprint(canonical_bytes(TestClient::raw_fingerprint()));
    proto::OpenNamespaceReply opened;
    EXPECT_EQ(call_server(node, "", &proto::Control::Stub::OpenNamespace, open, &opened), grpc::OK);
  }
  const auto tenants = [&node](const std::string& token, const std::string& tenant) {
    proto::ListNamespacesRequest request;
    request.set_tenant(tenant);
    proto::ListNamespacesReply reply;
    call_server(node, token, &proto::Admin::Stub::ListNamespaces, request, &reply);
    std::set<std::string> names;
    for (const auto& ns : reply.namespaces()) names.insert(ns.tenant());
    return names;
  };
  EXPECT_EQ(tenants("any", ""), (std::set<std::string>{"chat", "ops"}));
  EXPECT_EQ(tenants("any", "chat"), std::set<std::string>{"chat"});
  EXPECT_EQ(tenants("admin", ""), std::set<std::string>{"ops"});
  EXPECT_TRUE(tenants("admin", "chat").empty());
  view_on(node, "", 0, grpc::UNAUTHENTICATED);
}
}  // namespace
}  // namespace terrace::e2e
