// `terrace node status` shows the status of a node, `terrace node health` whether it serves.
#include <algorithm>
#include <cstdio>

#include "proto/control.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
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
      {"command", "node status"},
      {"ok", true},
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

void print_text(const proto::NodeStatusReply& status, const Globals& globals, bool all) {
  Table facts({"node", status.node_id() + " at " + node_names(globals).front()}, true);
  facts.add({"version", status.version()});
  facts.add({"up", human_duration(milliseconds(status.uptime_ms()))});
  facts.add({"sessions", human_count(status.sessions())});
  facts.add({"operations", human_count(status.operations_in_flight()) + " in flight"});
  facts.add({"recovered", human_count(status.recovered_objects()) + " objects in " +
                              human_duration(microseconds(status.recovery_us()))});
  facts.add({"hits, 15 min", hits_text(status, "15m")});
  facts.add({"hits, 1 h", hits_text(status, "1h")});
  facts.add({"hits, 1 day", hits_text(status, "1d")});
  if (counter_of(status, "lru_order") != 0) {
    facts.add({"eviction", "in LRU order for now, because the learned policy had fewer hits"});
  }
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
  const StatusOr<proto::NodeStatusReply> status = node_status(globals);
  if (!status.ok()) return report_failure(globals, "node status", status.status());
  if (globals.json) {
    print_json(to_json(*status));
  } else {
    print_text(*status, globals, all);
  }
  return kExitOk;
}

/// Asks for a namespace without a session. The node needs no token to refuse that, and does so on
/// its data loop. So the refusal shows that the loop runs.
Status check_loop(const Globals& globals, const std::string& node) {
  const Status refused = admin_call<proto::Control>(globals, node, proto::OpenNamespaceRequest(),
                                                    &proto::Control::Stub::OpenNamespace)
                             .status();
  return refused.code() == StatusCode::kUnauthenticated ? ok_status() : refused;
}

int run_node_health(const Globals& globals) {
  Json nodes = Json::array();
  for (const std::string& node : node_names(globals)) {
    const Status serves = check_loop(globals, node);
    if (!serves.ok()) return report_failure(globals, "node health", serves);
    nodes.push_back({{"node", node}, {"serving", true}});
    if (!globals.json) std::printf("%s  serving\n", node.c_str());
  }
  if (globals.json) print_json({{"command", "node health"}, {"ok", true}, {"nodes", nodes}});
  return kExitOk;
}

void add_node_health(const Command& app, Invocation* invocation) {
  const Command health = app.add_command("health", "Whether it serves clients; needs no token");
  health.footer(
      examples("  terrace node health\n"
               "  terrace --node cache-1:7410,cache-2:7410 node health\n"));
  health.when_chosen([invocation] { invocation->run = run_node_health; });
}
}  // namespace

void add_node(Command app, Invocation* invocation) {
  const Command command = app.add_command("node", "Ask about a node");
  command.require_command();
  const Command status = command.add_command("status", "Tiers, sessions, recovery, counters");
  auto all = std::make_shared<bool>(false);
  status.add_flag("--all", all.get(), "Counters and configuration too");
  status.footer(
      examples("  terrace node status\n"
               "  terrace --node 10.0.0.7:7410 node status --all\n"
               "  terrace node status --json\n"));
  add_node_health(command, invocation);
  command.footer(examples("  terrace node status\n"));
  status.when_chosen([all, invocation] {
    invocation->run = [all](const Globals& globals) { return run_node_status(globals, *all); };
  });
}
}  // namespace terrace
