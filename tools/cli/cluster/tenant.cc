// `terrace cluster tenant`: sets and shows the limits that a cluster keeps for its tenants.
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <cstdio>
#include <map>
#include <memory>
#include <optional>
#include <vector>

#include "base/clock.h"
#include "base/text/nearest.h"
#include "base/text/printable.h"
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/cluster/controller_calls.h"
#include "tools/cli/cluster/tenant_question.h"
#include "tools/cli/objects/purge_names.h"
#include "tools/cli/objects/purge_run.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

struct TenantArguments {
  ControllerArguments controller;
  std::string tenant;
  int64_t max_age_s = 0;
  uint64_t bytes_max = 0;
  bool sets_age = false;
  bool sets_bytes = false;
  bool yes = false;
};

/// What the cluster knows of one tenant.
struct TenantRow {
  LimitsOfTenant limits;
  uint64_t tokens = 0;
  std::optional<uint64_t> used_bytes;  // nullopt: no node reports the tenant
};
using TenantRows = std::map<std::string, TenantRow>;

struct TenantOverview {
  LeaderAnswer cluster;
  TenantRules rules;
  std::vector<std::string> warnings;
};

/// The time orders changes that a lost controller has never seen together.
TenantRules::Limit next_limit(const TenantRules::Limits& limits, const std::string& tenant,
                              uint64_t value) {
  const uint64_t last = limits.contains(tenant) ? limits.at(tenant).version : 0;
  return {std::max(last + 1, static_cast<uint64_t>(unix_seconds()) * 1'000'000), value};
}

TenantRules changed_rules(const TenantRules& old, const TenantArguments& arguments) {
  const std::string& tenant = arguments.tenant;
  TenantRules news;
  if (arguments.sets_age) {
    news.max_age_s[tenant] =
        next_limit(old.max_age_s, tenant, static_cast<uint64_t>(arguments.max_age_s));
  }
  if (arguments.sets_bytes) {
    news.bytes_max[tenant] = next_limit(old.bytes_max, tenant, arguments.bytes_max);
  }
  return news;
}

TenantRows rows_of_tenants(const TenantOverview& overview) {
  const TenantRules& rules = overview.rules;
  TenantRows rows;
  for (const auto& [tenant, limit] : rules.max_age_s) rows[tenant].limits.max_age_s = limit.value;
  for (const auto& [tenant, limit] : rules.bytes_max) rows[tenant].limits.bytes_max = limit.value;
  for (const auto& [digest, tenant] : rules.tokens) {
    if (!tenant.empty()) ++rows[tenant].tokens;
  }
  for (const auto& [tenant, bytes] : overview.cluster.tenant_bytes) rows[tenant].used_bytes = bytes;
  return rows;
}

/// The members that may have objects, but whose tenants the controller does not know.
size_t count_unreported_nodes(const LeaderAnswer& cluster) {
  return static_cast<size_t>(
      std::ranges::count_if(cluster.view.members, [&cluster](const ClusterMember& member) {
        const auto node = cluster.nodes.find(member.name);
        const bool reports = node != cluster.nodes.end() && node->second.reports_tenants();
        return member.state != NodeState::gone && !reports;
      }));
}

bool some_node_reports_tenants(const LeaderAnswer& cluster) {
  return std::ranges::any_of(cluster.nodes,
                             [](const auto& each) { return each.second.reports_tenants(); });
}

/// Empty: the tenant is known, or the nodes are too old to say. A limit alone does not make it
/// known, because that may have had the same typing error.
std::string unknown_tenant_warning(const std::string& tenant, const TenantOverview& overview) {
  if (!some_node_reports_tenants(overview.cluster)) return "";
  std::vector<std::string> known;
  for (const auto& [name, row] : rows_of_tenants(overview)) {
    if (row.tokens > 0 || row.used_bytes) known.push_back(name);
  }
  if (std::ranges::count(known, tenant) > 0) return "";
  return printable("tenant \"" + tenant + "\" is unknown: it has no token and no namespace" +
                   did_you_mean(tenant, known));
}

/// Scripts of earlier releases give no --yes, so only a person at a terminal gets the question.
bool may_ask_user(const Globals& globals) {
  return !globals.json && ::isatty(STDIN_FILENO) == 1 && ::isatty(STDOUT_FILENO) == 1;
}

/// Says what the change removes, and whether the tenant is unknown. kAborted: the user declines.
Status confirm_tenant_change(const Globals& globals, const TenantArguments& arguments,
                             TenantOverview* overview) {
  const TenantRow row = rows_of_tenants(*overview)[arguments.tenant];
  LimitsOfTenant after = row.limits;
  if (arguments.sets_age) after.max_age_s = static_cast<uint64_t>(arguments.max_age_s);
  if (arguments.sets_bytes) after.bytes_max = arguments.bytes_max;
  std::optional<uint64_t> used;
  if (count_unreported_nodes(overview->cluster) == 0) used = row.used_bytes.value_or(0);
  const std::string losses = losses_of_change(arguments.tenant, row.limits, after, used);
  const std::string unknown = unknown_tenant_warning(arguments.tenant, *overview);
  if (!unknown.empty()) overview->warnings.push_back(unknown);
  if (globals.json || (losses.empty() && unknown.empty())) return ok_status();

  if (!unknown.empty()) std::fprintf(stderr, "terrace cluster tenant set: %s\n", unknown.c_str());
  if (arguments.yes || !may_ask_user(globals)) {
    std::fputs(losses.c_str(), stderr);
    return ok_status();
  }
  if (user_agrees(globals, losses + "Set the limits?")) return ok_status();
  return error(StatusCode::kAborted, "nothing was changed: answer y, or --yes");
}

StatusOr<TenantOverview> change_rules(const Globals& globals, const TenantArguments& arguments) {
  TERRACE_ASSIGN_OR_RETURN(ControllerCalls calls,
                           ControllerCalls::of_nodes(globals, arguments.controller));
  TenantOverview overview;
  TERRACE_ASSIGN_OR_RETURN(overview.cluster, calls.find_leader());
  const std::string& leader = overview.cluster.leader;
  TERRACE_ASSIGN_OR_RETURN(overview.rules, calls.sync_tenants(leader, {}));
  if (!arguments.sets_age && !arguments.sets_bytes) return overview;
  TERRACE_RETURN_IF_ERROR(confirm_tenant_change(globals, arguments, &overview));
  const TenantRules news = changed_rules(overview.rules, arguments);
  TERRACE_ASSIGN_OR_RETURN(overview.rules, calls.sync_tenants(leader, news));
  return overview;
}

std::string age_text(uint64_t seconds) {
  if (seconds == 0) return "-";
  for (const auto& [unit_s, unit] : {std::pair{86'400U, " d"}, {3600U, " h"}, {60U, " min"}}) {
    if (seconds % unit_s == 0) return std::to_string(seconds / unit_s) + unit;
  }
  return std::to_string(seconds) + " s";
}

int run_cluster_tenant(const Globals& globals, const TenantArguments& arguments,
                       const std::string& command) {
  const StatusOr<TenantOverview> overview = change_rules(globals, arguments);
  if (!overview.ok()) return report_failure(globals, command, overview.status());
  const TenantRows rows = rows_of_tenants(*overview);
  const bool has_use = some_node_reports_tenants(overview->cluster);
  const uint64_t unreported = count_unreported_nodes(overview->cluster);
  Json tenants = Json::array();
  Table table({"tenant", "max age", "quota", "tokens", "used"}, true);
  for (const auto& [tenant, row] : rows) {
    if (!arguments.tenant.empty() && tenant != arguments.tenant) continue;
    const auto [max_age_s, bytes_max] = row.limits;
    const uint64_t used = row.used_bytes.value_or(0);
    tenants.push_back({{"tenant", tenant},
                       {"max_age_s", max_age_s},
                       {"bytes_max", bytes_max},
                       {"tokens", row.tokens},
                       {"used_bytes", has_use ? Json(used) : Json()}});
    table.add({printable(tenant), age_text(max_age_s),
               bytes_max == 0 ? "-" : human_bytes(bytes_max), human_count(row.tokens),
               has_use ? human_bytes(used) : "?"});
  }
  if (globals.json) {
    print_json({{"command", command},
                {"ok", true},
                {"tenants", tenants},
                {"uncounted_nodes", unreported},
                {"warnings", Json(overview->warnings)}});
    return kExitOk;
  }
  std::printf("%s", rows.empty() ? "the cluster has no rules for tenants\n" : table.text().c_str());
  if (!rows.empty() && unreported > 0) {
    std::fprintf(stderr,
                 "the use lacks %s of the nodes: they are silent or drain, or they or the "
                 "controller run release 0.4\n",
                 human_count(unreported).c_str());
  }
  return kExitOk;
}

void add_tenant_set(const Command& parent, Invocation* invocation) {
  const Command command = parent.add_command("set", "Change a tenant's limits on all nodes");
  auto arguments = std::make_shared<TenantArguments>();
  command.add_option("TENANT", &arguments->tenant, "The name of the tenant").required();
  const Option age =
      command.add_duration("--max-age", &arguments->max_age_s,
                           "Erase each object this long after its save, such as 30d; 0: no limit",
                           std::chrono::seconds(1));
  const Option bytes = command.add_size("--bytes-max", &arguments->bytes_max,
                                        "The tenant's quota on all nodes together; 0: no limit");
  command.add_flag("--yes", &arguments->yes, "Do not ask for confirmation");
  add_controller_arguments(command, &arguments->controller);
  command.footer(
      examples("  terrace cluster tenant set acme --max-age 30d --bytes-max 2TiB\n"
               "  terrace cluster tenant set acme --bytes-max 0\n"
               "The first --max-age erases the tenant's objects, because their age is unknown.\n"
               "In a terminal, it asks before it removes objects, and for an unknown tenant.\n"));
  command.when_chosen([=] {
    arguments->sets_age = age.given();
    arguments->sets_bytes = bytes.given();
    if (!age.given() && !bytes.given()) command.refuse("give --max-age or --bytes-max");
    const std::string& tenant = arguments->tenant;
    if (tenant.empty() || tenant.size() > TenantRules::kNameBytesMax ||
        without_white_ends(tenant) != tenant) {
      command.refuse("TENANT must have 1 to 128 bytes, and no white space at its ends");
    }
    if (static_cast<uint64_t>(arguments->max_age_s) > TenantRules::kAgeSecondsMax) {
      command.refuse("--max-age must be at most " + age_text(TenantRules::kAgeSecondsMax));
    }
    invocation->run = [=](const Globals& globals) {
      return run_cluster_tenant(globals, *arguments, "cluster tenant set");
    };
  });
}
}  // namespace

void add_cluster_tenant(Command cluster, Invocation* invocation) {
  const Command tenant = cluster.add_command("tenant", "Set and show the limits of tenants");
  tenant.require_command();
  tenant.footer(
      examples("  terrace cluster tenant set acme --max-age 30d\n"
               "  terrace cluster tenant ls\n"));
  add_tenant_set(tenant, invocation);
  const Command list =
      tenant.add_command("ls", "Show the limits, tokens and stored bytes of tenants");
  auto arguments = std::make_shared<TenantArguments>();
  add_controller_arguments(list, &arguments->controller);
  list.footer(examples("  terrace cluster tenant ls --json\n"));
  list.when_chosen([=] {
    invocation->run = [=](const Globals& globals) {
      return run_cluster_tenant(globals, *arguments, "cluster tenant ls");
    };
  });
}
}  // namespace terrace
