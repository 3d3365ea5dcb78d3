#include "tools/cli/node/ready.h"

#include <cstdio>
#include <map>
#include <memory>

#include "base/text/printable.h"
#include "tools/cli/child_process.h"
#include "tools/cli/cluster/controller_calls.h"
#include "tools/cli/connection.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

constexpr milliseconds kReadyPollPeriod{500};
constexpr int64_t kReadyWaitSecondsMax = int64_t{24} * 3600;

/// Engines save only to a node that is up in their view.
Status check_membership(const Globals& globals, const std::string& node, const std::string& name) {
  TERRACE_ASSIGN_OR_RETURN(const ClusterView view, cluster_view_at(globals, node));
  const ClusterMember* const member = view.find(name);
  if (member == nullptr) {
    return error(StatusCode::kUnavailable, "it has not joined its cluster: see its log");
  }
  if (member->state == NodeState::up) return ok_status();
  return error(StatusCode::kUnavailable, std::string("it is ") + name_of(member->state));
}

Status check_readiness(const Globals& globals, const std::string& node) {
  TERRACE_ASSIGN_OR_RETURN(const proto::NodeStatusReply status, node_status_at(globals, node));
  TERRACE_RETURN_IF_ERROR(try_data_session(globals, node));
  if (join_option_of(status).empty()) return ok_status();
  return check_membership(globals, node, status.node_id());
}

/// Waiting does not cure these.
bool is_wrong_call(const Status& status) {
  return status.code() == StatusCode::kUnauthenticated ||
         status.code() == StatusCode::kPermissionDenied ||
         status.code() == StatusCode::kInvalidArgument;
}

Status await_readiness(const Globals& globals, const std::string& node, Nanos wait) {
  const SystemClock clock;
  const Nanos end = clock.now() + wait;
  while (true) {
    Status status = check_readiness(globals, node);
    if (status.ok() || is_wrong_call(status) || clock.now() >= end) return status;
    pause_for(kReadyPollPeriod);
  }
}

int run_node_ready(const Globals& globals, Nanos wait) {
  const std::vector<std::string> nodes = node_names(globals);
  std::vector<Status> results(nodes.size());
  call_in_parallel(nodes.size(),
                   [&](size_t i) { results[i] = await_readiness(globals, nodes[i], wait); });
  for (const Status& result : results) {
    if (is_wrong_call(result)) return report_failure(globals, "node ready", result);
  }
  Json entries = Json::array();
  bool all = true;
  for (size_t i = 0; i < nodes.size(); ++i) {
    all &= results[i].ok();
    Json entry = {{"node", nodes[i]}, {"ready", results[i].ok()}};
    if (!results[i].ok()) entry["error"] = json_of(results[i]);
    entries.push_back(entry);
    if (globals.json) continue;
    const std::string verdict = results[i].ok() ? "ready" : "not ready: " + results[i].message();
    std::printf("%s  %s\n", printable(nodes[i]).c_str(), printable(verdict).c_str());
  }
  if (globals.json) print_json({{"command", "node ready"}, {"ok", all}, {"nodes", entries}});
  return all ? kExitOk : kExitNo;
}
}  // namespace

void add_node_ready(const Command& node, Invocation* invocation) {
  const Command ready = node.add_command(
      "ready", "Check whether engines can use a node; warnings and other nodes do not count");
  auto wait_s = std::make_shared<int64_t>(0);
  ready.add_duration("--wait", wait_s.get(), "Repeat the check for so long, such as 5m", seconds(1))
      .range(int64_t{0}, kReadyWaitSecondsMax);
  ready.footer(
      examples("  terrace node ready\n"
               "  terrace --node cache-1 node ready --wait 5m\n"
               "A node is ready if it opens a session for data, and is up in its cluster.\n"
               "Exit code 1: it is not ready. 2: it refuses the token.\n"));
  ready.when_chosen([wait_s, invocation] {
    invocation->run = [wait_s](const Globals& globals) {
      return run_node_ready(globals, seconds(*wait_s));
    };
  });
}
}  // namespace terrace
