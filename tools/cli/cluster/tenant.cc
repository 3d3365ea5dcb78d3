// `terrace cluster tenant`: sets and shows the limits that a cluster keeps for its tenants.
#include <algorithm>
#include <chrono>
#include <cstdio>
#include <map>
#include <memory>

#include "base/clock.h"
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/cluster/controller_calls.h"
#include "tools/cli/objects/purge_names.h"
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
};

/// The time orders changes that a lost controller has never seen together.
TenantRules::Limit next_limit(const TenantRules::Limits& limits, const std::string& tenant,
                              uint64_t value) {
  const uint64_t last = limits.contains(tenant) ? limits.at(tenant).version : 0;
  return {std::max(last + 1, static_cast<uint64_t>(unix_seconds()) * 1'000'000), value};
}

StatusOr<TenantRules> change_rules(const Globals& globals, const TenantArguments& arguments) {
  TERRACE_ASSIGN_OR_RETURN(ControllerCalls calls,
                           ControllerCalls::of_nodes(globals, arguments.controller));
  TERRACE_ASSIGN_OR_RETURN(const LeaderAnswer found, calls.find_leader());
  TERRACE_ASSIGN_OR_RETURN(const TenantRules old, calls.sync_tenants(found.leader, {}));
  const std::string& tenant = arguments.tenant;
  TenantRules news;
  if (arguments.sets_age) {
    news.max_age_s[tenant] =
        next_limit(old.max_age_s, tenant, static_cast<uint64_t>(arguments.max_age_s));
  }
  if (arguments.sets_bytes) {
    news.bytes_max[tenant] = next_limit(old.bytes_max, tenant, arguments.bytes_max);
  }
  return news == TenantRules() ? old : calls.sync_tenants(found.leader, news);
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
  const StatusOr<TenantRules> rules = change_rules(globals, arguments);
  if (!rules.ok()) return report_failure(globals, command, rules.status());
  struct Row {
    uint64_t max_age_s = 0, bytes_max = 0, tokens = 0;
  };
  std::map<std::string, Row> rows;
  for (const auto& [tenant, limit] : rules->max_age_s) rows[tenant].max_age_s = limit.value;
  for (const auto& [tenant, limit] : rules->bytes_max) rows[tenant].bytes_max = limit.value;
  for (const auto& [digest, tenant] : rules->tokens) {
    if (!tenant.empty()) ++rows[tenant].tokens;
  }
  Json tenants = Json::array();
  Table table({"tenant", "max age", "quota", "tokens"}, true);
  for (const auto& [tenant, row] : rows) {
    if (!arguments.tenant.empty() && tenant != arguments.tenant) continue;
    tenants.push_back({{"tenant", tenant},
                       {"max_age_s", row.max_age_s},
                       {"bytes_max", row.bytes_max},
                       {"tokens", row.tokens}});
    table.add({tenant, age_text(row.max_age_s),
               row.bytes_max == 0 ? "-" : human_bytes(row.bytes_max), human_count(row.tokens)});
  }
  if (globals.json) {
    print_json({{"command", command}, {"ok", true}, {"tenants", tenants}});
  } else {
    std::printf("%s",
                rows.empty() ? "the cluster has no rules for tenants\n" : table.text().c_str());
  }
  return kExitOk;
}

void add_tenant_set(const Command& parent, Invocation* invocation) {
  const Command command = parent.add_command("set", "Change a tenant's limits on all nodes");
  auto arguments = std::make_shared<TenantArguments>();
  command.add_option("TENANT", &arguments->tenant, "The name of the tenant").required();
  const Option age = command.add_duration("--max-age", &arguments->max_age_s,
                                          "Erase each object this long after its save; 0: no limit",
                                          std::chrono::seconds(1));
  const Option bytes = command.add_size("--bytes-max", &arguments->bytes_max,
                                        "The tenant's quota on all nodes together; 0: no limit");
  add_controller_arguments(command, &arguments->controller);
  command.footer(
      examples("  terrace cluster tenant set acme --max-age 30d --bytes-max 2TiB\n"
               "  terrace cluster tenant set acme --bytes-max 0\n"
               "The first --max-age erases the tenant's objects, because their age is unknown.\n"));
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
      tenant.add_command("ls", "Show the limits and tokens that the cluster keeps");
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
