// `terrace node status` shows the status of a node, `terrace node health` whether it serves.
#include <algorithm>
#include <cstdio>

#include "base/text/printable.h"
#include "proto/control.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/node/ready.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
Json to_json(const proto::NodeStatusReply& status) {
  Json tiers = Json::array();
  for (const auto& tier : status.tiers()) {
    tiers.push_back({{"tier", tier.tier()},
                     {"capacity_bytes", tier.capacity_bytes()},
                     {"used_bytes", tier.used_bytes()},
                     {"objects", tier.objects()}});
  }
  Json counters = Json::object();
  for (const auto& name :
       std::map<std::string, uint64_t>(status.counters().begin(), status.counters().end())) {
    counters[name.first] = name.second;
  }
  return {
      {"node_id", status.node_id()},
      {"version", status.version()},
      {"boot_id", std::to_string(status.boot_id())},  // text, because JSON readers may use a double
      {"uptime_ms", status.uptime_ms()},
      {"sessions", status.sessions()},
      {"operations_in_flight", status.operations_in_flight()},
      {"recovered_objects", status.recovered_objects()},
      {"recovery_us", status.recovery_us()},
      {"tiers", tiers},
      {"counters", counters},
      {"effective_config", status.effective_config()}};
}

/// Empty for a policy with only one order.
std::string order_text(const proto::NodeStatusReply& status) {
  if (counter_of(status, "lru_order") != 0) {
    return "in LRU order for now, because the learned policy had fewer hits";
  }
  const auto permille = static_cast<double>(counter_of(status, "learned_hits_permille"));
  if (permille == 0) return "";
  const std::string hits = fixed(permille / 10, 1) + " % of LRU's hits";
  if (counter_of(status, "learned_order") != 0) return "in the learned order, which has " + hits;
  return "in LRU order; the learned order would have " + hits;
}

/// What clients could load, and what they could have loaded from a larger cache.
std::string hits_text(const proto::NodeStatusReply& status, const std::string& window) {
  const auto blocks = [&](const char* which) {
    return static_cast<double>(counter_of(status, "blocks_" + window + "_" + which));
  };
  const double asked = blocks("asked");
  if (asked == 0) return "no lookups";
  const double found = blocks("found");
  const auto percent = [&](double hits) { return fixed(100 * std::min(1.0, hits / asked), 1); };
  return percent(found) + " % of " + human_count(static_cast<uint64_t>(asked)) + " keys; " +
         percent(found + blocks("gained_by_twice")) + " % with twice the cache, " +
         percent(blocks("unlimited")) + " % with an unlimited one";
}

void print_text(const proto::NodeStatusReply& status, const std::string& node, bool all) {
  Table facts({"node", status.node_id() + " at " + node}, true);
  facts.add({"version", status.version()});
  facts.add({"up", human_duration(milliseconds(status.uptime_ms()))});
  facts.add({"sessions", human_count(status.sessions())});
  facts.add({"operations", human_count(status.operations_in_flight()) + " in flight"});
  facts.add({"recovered", human_count(status.recovered_objects()) + " objects in " +
                              human_duration(microseconds(status.recovery_us()))});
  facts.add({"hits, 15 min", hits_text(status, "15m")});
  facts.add({"hits, 1 h", hits_text(status, "1h")});
  facts.add({"hits, 1 day", hits_text(status, "1d")});
  if (const std::string order = order_text(status); !order.empty()) facts.add({"eviction", order});
  Table tiers({"tier", "used", "capacity", "full", "objects"});
  for (const auto& tier : status.tiers()) {
    const double full = tier.capacity_bytes() == 0
                            ? 0
                            : 100.0 * static_cast<double>(tier.used_bytes()) /
                                  static_cast<double>(tier.capacity_bytes());
    tiers.add({tier.tier(), human_bytes(tier.used_bytes()), human_bytes(tier.capacity_bytes()),
               fixed(full, 1) + " %", human_count(tier.objects())});
  }
  std::printf("%s\n%s", facts.text().c_str(), tiers.text().c_str());
  if (!all) return;
  Table counters({"counter", "value"});
  for (const auto& entry :
       std::map<std::string, uint64_t>(status.counters().begin(), status.counters().end())) {
    counters.add({entry.first, human_count(entry.second)});
  }
  std::printf("\n%s\n%s", counters.text().c_str(), status.effective_config().c_str());
}

int run_node_status(const Globals& globals, bool all) {
  NodeRound round(globals, Scope::cluster);
  const auto answers = round.ask<proto::NodeStatusReply>(
      [&](const std::string& node) { return node_status_at(globals, node); });
  Json nodes = Json::array();
  for (const auto& [node, status] : answers) {
    Json entry = {{"node", node}};
    entry.update(to_json(status));
    nodes.push_back(entry);
    if (globals.json) continue;
    if (node != answers.front().first) std::printf("\n");
    print_text(status, node, all);
  }
  // If --node has one name, that node's fields are at the top level too.
  Json result = Json::object();
  if (globals.json && !answers.empty() && node_names(globals).size() == 1) {
    const StatusOr<proto::NodeStatusReply> named =
        round.nodes().size() == 1 ? answers.front().second : node_status(globals);
    if (named.ok()) result = to_json(*named);
  }
  // Scripts that search the output of one node for a field must find it once.
  if (round.nodes().size() > 1) result["nodes"] = nodes;
  return round.finish("node status", result);
}

/// Asks for a namespace without a session. The node needs no token to refuse that, and does so on
/// its data loop. So the refusal shows that the loop runs.
StatusOr<bool> check_loop(const Globals& globals, const std::string& node) {
  const Status refused = admin_call<proto::Control>(globals, node, proto::OpenNamespaceRequest(),
                                                    &proto::Control::Stub::OpenNamespace)
                             .status();
  if (refused.ok() || refused.code() == StatusCode::kUnauthenticated) return true;
  return refused;
}

int run_node_health(const Globals& globals) {
  // A probe must not fail because another member of the cluster does.
  NodeRound round(globals, Scope::named);
  round.ask<bool>([&](const std::string& node) { return check_loop(globals, node); });
  Json nodes = Json::array();
  for (const std::string& node : round.nodes()) {
    const bool serves = !round.failures().contains(node);
    nodes.push_back({{"node", node}, {"serving", serves}});
    if (globals.json || (!serves && round.nodes().size() == 1)) continue;
    std::printf("%s  %s\n", printable(node).c_str(), serves ? "serving" : "not serving");
  }
  return round.finish("node health", {{"nodes", nodes}});
}

void add_node_health(const Command& app, Invocation* invocation) {
  const Command health =
      app.add_command("health", "Check whether a node serves clients; needs no token");
  health.footer(
      examples("  terrace node health\n"
               "  terrace --node cache-1:7410,cache-2:7410 node health\n"));
  health.when_chosen([invocation] { invocation->run = run_node_health; });
}
}  // namespace

void add_node(Command app, Invocation* invocation) {
  const Command command = app.add_command("node", "Show the status or the health of a node");
  command.require_command();
  const Command status =
      command.add_command("status", "Show a node's tiers, sessions, recovery and counters");
  auto all = std::make_shared<bool>(false);
  status.add_flag("--all", all.get(), "Also show the counters and the configuration");
  status.footer(
      examples("  terrace node status\n"
               "  terrace --node 10.0.0.7:7410 node status --all\n"
               "  terrace node status --json\n"));
  add_node_health(command, invocation);
  add_node_ready(command, invocation);
  command.footer(examples("  terrace node status\n"));
  status.when_chosen([all, invocation] {
    invocation->run = [all](const Globals& globals) { return run_node_status(globals, *all); };
  });
}
}  // namespace terrace
