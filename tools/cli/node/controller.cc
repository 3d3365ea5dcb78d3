// `terrace controller status` shows what the controller of a fleet knows, and which nodes ask it.
#include <cstdio>

#include "proto/controller.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

/// Versions of other series are of another controller.
std::string text_of(const proto::ParameterVersion& version, const proto::ParameterVersion& newest) {
  if (version.number() == 0) return "none";
  const std::string number = human_count(version.number());
  return version.series() == newest.series() ? number : number + " of another controller";
}

Json to_json(const proto::ControllerStatusReply& status) {
  Json nodes = Json::array();
  for (const auto& node : status.nodes()) {
    nodes.push_back({{"node", node.node_id()},
                     {"seen_ms_ago", node.seen_ms_ago()},
                     {"parameters_version", node.parameters().number()},
                     {"merged", node.merged()},
                     {"clipped", node.clipped()},
                     {"refused", node.refused()},
                     {"refusal", node.refusal()}});
  }
  return {{"command", "controller status"},
          {"ok", true},
          {"version", status.version()},
          {"store", status.store()},
          {"leads", status.leads()},
          {"leader", status.leader()},
          {"parameters_version", status.parameters().number()},
          // Text, because JSON readers may use a double.
          {"parameters_series", std::to_string(status.parameters().series())},
          {"uptime_ms", status.uptime_ms()},
          {"nodes", nodes}};
}

void print_text(const proto::ControllerStatusReply& status, const std::string& controller) {
  const std::string leader = status.leader().empty() ? "no controller" : status.leader();
  Table facts({"controller", controller}, true);
  facts.add({"version", status.version()});
  facts.add({"up", human_duration(milliseconds(status.uptime_ms()))});
  facts.add({"leader", status.leads() ? "this one" : leader});
  facts.add({"store", status.store()});
  facts.add({"parameters", "version " + text_of(status.parameters(), status.parameters())});
  std::printf("%s", facts.text().c_str());
  if (status.nodes().empty()) return;
  Table nodes({"node", "seen", "parameters", "reports", "clipped", "refused"});
  for (const auto& node : status.nodes()) {
    nodes.add({node.node_id(), human_duration(milliseconds(node.seen_ms_ago())) + " ago",
               text_of(node.parameters(), status.parameters()), human_count(node.merged()),
               human_count(node.clipped()), human_count(node.refused())});
  }
  std::printf("\n%s", nodes.text().c_str());
  for (const auto& node : status.nodes()) {
    if (node.refusal().empty()) continue;
    std::printf("%s: %s\n", node.node_id().c_str(), node.refusal().c_str());
  }
}

int run_controller_status(const Globals& globals) {
  const std::vector<std::string> named = node_names(globals);
  if (named.size() != 1) {
    return report_failure(globals, "controller status",
                          error(StatusCode::kInvalidArgument,
                                "name one controller with --node; it names the leader"));
  }
  const std::string& controller = named.front();
  const StatusOr<proto::ControllerStatusReply> status =
      admin_call<proto::Controller>(globals, controller, proto::ControllerStatusRequest(),
                                    &proto::Controller::Stub::ControllerStatus);
  if (status.status().code() == StatusCode::kUnimplemented && is_node(globals, controller)) {
    return report_failure(
        globals, "controller status",
        error(StatusCode::kUnimplemented,
              controller + " is a node, not a controller: use `terrace node status`, or name a "
                           "controller's control port (7413 by default)"));
  }
  if (!status.ok()) return report_failure(globals, "controller status", status.status());
  if (globals.json) {
    print_json(to_json(*status));
  } else {
    print_text(*status, controller);
  }
  return kExitOk;
}
}  // namespace

void add_controller(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("controller", "Show the status of the controller that --node names");
  command.require_command();
  const Command status = command.add_command(
      "status", "Show the controller's version, the leader, and the nodes that call it");
  status.footer(
      examples("  terrace controller status              # the one inside terraced --dev\n"
               "  terrace --node controller-1:7413 controller status\n"));
  command.footer(examples("  terrace --node controller-1:7413 controller status\n"));
  status.when_chosen([invocation] { invocation->run = run_controller_status; });
}
}  // namespace terrace
