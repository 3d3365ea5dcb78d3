#include "tools/cli/cluster/controller_calls.h"

#include <optional>
#include <utility>

#include "base/limits.h"
#include "proto/cluster_messages.h"
#include "proto/controller.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/cluster/hosts.h"
#include "tools/cli/connection.h"
#include "tools/cli/node_round.h"

namespace terrace {
namespace {
/// admin_call() takes every server for a node.
Status about_controller(const Status& failure) {
  std::string message = failure.message();
  if (message.starts_with("node ")) message.replace(0, 4, "controller");
  const size_t question = message.find("the node running");
  if (question != std::string::npos) message.replace(question, 8, "it");
  if (failure.code() == StatusCode::kUnauthenticated) {
    message += "; name a token of the controller with --controller-token-file";
  } else if (failure.code() == StatusCode::kUnimplemented) {
    message = message.substr(0, message.find(": ")) + ": it is a node, or an older release";
  }
  return error(failure.code(), message);
}

bool is_from_leader(const proto::ClusterStatusReply& reply, const std::string& controller) {
  return reply.leader().empty() || reply.leader() == controller;
}

StatusOr<LeaderAnswer> unpack_answer(const proto::ClusterStatusReply& reply,
                                     const std::string& leader) {
  proto::ClusterView message, missing;
  if (!message.ParseFromString(reply.view()) || !missing.ParseFromString(reply.missing())) {
    return error(StatusCode::kInternal, "controller " + leader + ": its cluster view is malformed");
  }
  LeaderAnswer answer;
  answer.leader = leader;
  TERRACE_ASSIGN_OR_RETURN(answer.view, unpack_cluster_view(message));
  TERRACE_ASSIGN_OR_RETURN(ClusterView lost, unpack_cluster_view(missing));
  answer.certificate_end_s = reply.certificate_end_s();
  answer.missing = std::move(lost.members);
  for (const auto& node : reply.nodes()) answer.nodes[node.name()] = node;
  answer.tenant_bytes.insert(reply.tenant_bytes().begin(), reply.tenant_bytes().end());
  return answer;
}
}  // namespace

void add_controller_arguments(const Command& command, ControllerArguments* arguments) {
  command.add_option(
      "--controller", &arguments->list,
      "The controllers, as HOST[:PORT],... Default: those that the nodes of --node have joined");
  command.add_option("--controller-token-file", &arguments->token_file,
                     "File with the controller's token; default: the token for the nodes");
  command.add_option("--controller-ca", &arguments->ca,
                     "File with the CA of the controller, or none for no TLS; default: --tls-ca");
}

std::string join_option_of(const proto::NodeStatusReply& status) {
  constexpr std::string_view kStart = "\njoin = \"";
  const std::string text = "\n" + status.effective_config();
  const size_t line = text.find(kStart);
  if (line == std::string::npos) return {};
  const size_t begin = line + kStart.size();
  return text.substr(begin, text.find('"', begin) - begin);
}

StatusOr<ControllerCalls> ControllerCalls::open(const Globals& globals,
                                                const ControllerArguments& arguments,
                                                const std::string& join) {
  Globals own = globals;
  TERRACE_ASSIGN_OR_RETURN(
      const std::vector<HostPort> controllers,
      parse_hosts({arguments.list.empty() ? join : arguments.list}, kUsualControllerPort));
  own.node.clear();
  for (const HostPort& each : controllers) own.node += join_host_port(each.host, each.port) + " ";
  own.tls_name.clear();  // it is the name of the nodes
  if (!arguments.token_file.empty()) own.token = read_token(arguments.token_file);
  if (!arguments.ca.empty()) own.tls_ca = arguments.ca;
  if (arguments.ca == "none") own.tls_ca = own.tls_certificate = own.tls_key = "";
  TERRACE_RETURN_IF_ERROR(client_config(own).status());
  return ControllerCalls(std::move(own));
}

StatusOr<ControllerCalls> ControllerCalls::of_nodes(const Globals& globals,
                                                    const ControllerArguments& arguments) {
  if (!arguments.list.empty()) return open(globals, arguments, {});
  NodeRound named(globals, node_names(globals));
  for (const auto& answer : named.ask<proto::NodeStatusReply>(
           [&](const std::string& node) { return node_status_at(globals, node); })) {
    const std::string join = join_option_of(answer.second);
    if (!join.empty()) return open(globals, arguments, join);
  }
  if (named.all_failed()) return named.first_failure();
  return error(StatusCode::kFailedPrecondition,
               "the nodes of --node have joined no cluster (option join); for a fixed list, change "
               "the list in all clients, or the files of all nodes");
}

StatusOr<LeaderAnswer> ControllerCalls::find_leader() {
  answers_.clear();
  std::optional<LeaderAnswer> found;
  Status failure;
  // The second round asks a leader that the list lacks.
  for (std::vector<std::string> asked = node_names(globals_); !asked.empty() && !found;) {
    NodeRound round(globals_, std::exchange(asked, {}));
    const auto replies = round.ask<proto::ClusterStatusReply>([&](const std::string& controller) {
      return admin_call<proto::Controller>(globals_, controller, proto::ClusterStatusRequest(),
                                           &proto::Controller::Stub::ClusterStatus);
    });
    for (const auto& [controller, status] : round.failures()) {
      failure.update(answers_[controller] = about_controller(status));
    }
    for (const auto& reply : replies) answers_[reply.first] = ok_status();
    for (const auto& [controller, reply] : replies) {
      if (is_from_leader(reply, controller)) {
        TERRACE_ASSIGN_OR_RETURN(found, unpack_answer(reply, controller));
      } else if (!answers_.contains(reply.leader()) && answers_.size() < kNodesMax) {
        asked = {reply.leader()};
      }
    }
  }
  if (found) return *std::move(found);
  failure.update(error(StatusCode::kUnavailable, "no controller leads: is etcd running?"));
  return failure;
}

StatusOr<LeaderAnswer> ControllerCalls::set_state(const std::string& leader,
                                                  const std::string& name, NodeState state) const {
  proto::SetNodeStateRequest request;
  request.set_name(name);
  request.set_state(static_cast<uint32_t>(state));
  const auto reply = admin_call<proto::Controller>(globals_, leader, request,
                                                   &proto::Controller::Stub::SetNodeState);
  if (!reply.ok()) return about_controller(reply.status());
  if (is_from_leader(*reply, leader)) return unpack_answer(*reply, leader);
  return error(StatusCode::kUnavailable, "controller " + leader + " leads no more: try again");
}

StatusOr<TenantRules> ControllerCalls::sync_tenants(const std::string& leader,
                                                    const TenantRules& news) const {
  proto::SyncTenantsRequest request;
  request.set_rules(news.encode());
  const auto reply = admin_call<proto::Controller>(globals_, leader, request,
                                                   &proto::Controller::Stub::SyncTenants);
  if (!reply.ok()) return about_controller(reply.status());
  if (reply->leader().empty()) return TenantRules::decode(reply->rules());
  return error(StatusCode::kUnavailable, "controller " + leader + " leads no more: try again");
}
}  // namespace terrace
