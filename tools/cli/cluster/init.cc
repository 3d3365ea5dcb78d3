// `terrace cluster init`: writes the certificates, tokens and configurations of a cluster, or those
// of more hosts for it.
#include <algorithm>
#include <cstdio>
#include <filesystem>
#include <map>
#include <memory>
#include <set>

#include "base/limits.h"
#include "base/system/text_file.h"
#include "base/text/printable.h"
#include "cluster/cluster_view.h"
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/cluster/cluster_folder.h"
#include "tools/cli/cluster/hosts.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr uint64_t kDramStepBytes = 64 * kMiB;

struct InitArguments {
  std::vector<std::string> hosts;
  std::string hosts_file;
  std::string directory = "terrace-cluster";
  std::string controllers, tenants, etcd, names;  // lists
  std::string etcd_ca, listen_host, failure_domain;
  uint64_t dram_bytes = kGiB;
  uint64_t nvme_bytes = 0;
  bool dram_given = false;
  bool nvme_given = false;
  uint32_t days = 5 * 365;
  bool in_place = false;
};

struct InitOutcome {
  ClusterPlan plan;
  bool added = false;                      // to a cluster that the folder had
  std::map<std::string, HostRoles> hosts;  // by folder
};

Status wrong_init(const std::string& why) {
  return error(StatusCode::kInvalidArgument, why);
}

Status take_tenants(const std::string& list, ClusterPlan* plan) {
  std::set<std::string> seen;
  for (const std::string& tenant : words_of_lists({list})) {
    TERRACE_RETURN_IF_ERROR(check_tenant_name(tenant));
    if (seen.insert(tenant).second) plan->tenants.emplace_back(tenant, "");
  }
  return plan->tenants.empty() ? wrong_init("--tenants names none") : ok_status();
}

/// The settings that hold for the whole cluster.
StatusOr<ClusterPlan> new_plan(const InitArguments& arguments, const Globals& globals,
                               const std::vector<HostPort>& nodes,
                               const std::vector<HostPort>& controllers) {
  if (nodes.empty()) return wrong_init("name the hosts of the nodes, or a --hosts-file");
  ClusterPlan plan;
  plan.in_place = arguments.in_place;
  plan.controllers = controllers;
  if (controllers.empty()) {
    const int port = nodes[0].port + kUsualControllerPort - kDefaultControlPort;
    plan.controllers.push_back({nodes[0].host, static_cast<uint16_t>(port), false});
  }
  TERRACE_RETURN_IF_ERROR(
      take_tenants(arguments.tenants.empty() ? globals.tenant : arguments.tenants, &plan));
  plan.etcd = words_of_lists({arguments.etcd});
  if (plan.controllers.size() > 1 && plan.etcd.empty()) {
    return wrong_init("several controllers elect their leader in etcd: name its servers in --etcd");
  }
  for (const std::string& server : plan.etcd) {
    TERRACE_RETURN_IF_ERROR(parse_host(server, kDefaultControlPort).status());
    if (server.starts_with("https:") && arguments.etcd_ca.empty()) {
      return wrong_init(server + " uses TLS: name the CA of its certificate in --etcd-ca");
    }
  }
  if (!arguments.etcd_ca.empty()) {
    if (plan.etcd.empty()) return wrong_init("--etcd-ca goes with --etcd");
    const StatusOr<std::string> pem = read_text_file(arguments.etcd_ca, 4 * kMiB);
    if (!pem.ok()) return wrong_init(pem.status().message());
    plan.etcd_ca = *pem;
  }
  return plan;
}

StatusOr<ClusterPlan> stored_plan(const InitArguments& arguments, const std::string& folder,
                                  const std::vector<HostPort>& controllers) {
  TERRACE_ASSIGN_OR_RETURN(ClusterPlan plan, read_cluster(folder));
  const auto is_known = [&plan](const HostPort& named) {
    return std::ranges::any_of(plan.controllers, [&named](const HostPort& known) {
      return known.host == named.host && known.port == named.port;
    });
  };
  if (!arguments.tenants.empty() || !arguments.etcd.empty() || !arguments.etcd_ca.empty() ||
      (arguments.in_place && !plan.in_place) || !std::ranges::all_of(controllers, is_known)) {
    return wrong_init(folder +
                      " holds a cluster, whose controllers, etcd, tenants and --in-place stay: "
                      "leave these options out to add hosts, or choose another --directory. "
                      "`terrace cluster token add` adds a tenant");
  }
  return plan;
}

/// The settings that may differ between the hosts of two commands.
Status take_host_settings(const InitArguments& arguments, bool added, ClusterPlan* plan) {
  if (!added || arguments.dram_given) plan->dram_bytes = arguments.dram_bytes;
  if (!added || arguments.nvme_given) plan->nvme_bytes = arguments.nvme_bytes;
  const uint64_t step = plan->dram_bytes < kDramStepBytes ? kMiB : kDramStepBytes;
  if (plan->dram_bytes == 0 || plan->dram_bytes % step != 0) {
    return wrong_init("--dram-bytes " + std::to_string(plan->dram_bytes) +
                      ": want a multiple of 64 MiB, such as 64GiB");
  }
  if (plan->nvme_bytes != 0 && (plan->nvme_bytes < 2 * kMiB || plan->nvme_bytes > 16384 * kGiB)) {
    return wrong_init("--nvme-bytes " + std::to_string(plan->nvme_bytes) +
                      ": want 2 MiB to 16 TiB, such as 1TiB, or 0 for no nvme tier");
  }
  if (!arguments.listen_host.empty()) plan->listen_host = arguments.listen_host;
  plan->failure_domain = arguments.failure_domain;
  plan->days = arguments.days;
  TERRACE_ASSIGN_OR_RETURN(const auto names, parse_hosts({arguments.names}, kDefaultControlPort));
  for (const HostPort& name : names) plan->names.push_back(name.host);
  return ok_status();
}

Status check_ports(const std::vector<HostPort>& nodes, const std::vector<HostPort>& controllers) {
  std::map<std::pair<std::string, int>, std::string> users;
  for (size_t i = 0; i < nodes.size() + controllers.size(); ++i) {
    const bool is_node = i < nodes.size();
    const HostPort& host = is_node ? nodes[i] : controllers[i - nodes.size()];
    const std::string user =
        (is_node ? "node " : "controller ") + join_host_port(host.host, host.port);
    for (int port = host.port; port < host.port + (is_node ? 3 : 2); ++port) {
      const auto [first, is_new] = users.try_emplace({host.host, port}, user);
      if (is_new) continue;
      if (first->second == user) return wrong_init(user + " is named twice");
      return wrong_init(first->second + " and " + user + " both need port " + std::to_string(port) +
                        ": a node takes three ports in a row, and a controller two");
    }
  }
  return ok_status();
}

/// Writes a controller's files with those of a node in the same folder, and if `named` has it.
Status assign_folders(const std::vector<HostPort>& nodes, const std::vector<HostPort>& named,
                      InitOutcome* out) {
  for (const HostPort& node : nodes) {
    const std::string folder = folder_of_host(node, kDefaultControlPort);
    if (!out->hosts.emplace(folder, HostRoles{node, {}}).second) {
      return wrong_init("two nodes would have the folder " + folder + ": rename one");
    }
  }
  for (const HostPort& each : named) out->hosts[folder_of_host(each, kUsualControllerPort)];
  for (const HostPort& controller : out->plan.controllers) {
    const auto found = out->hosts.find(folder_of_host(controller, kUsualControllerPort));
    if (found != out->hosts.end()) found->second.controller = controller;
  }
  if (out->hosts.empty()) return wrong_init("name the hosts to add, or a --hosts-file");
  for (const auto& host : out->hosts) {
    const std::string path = out->plan.folder + "/" + host.first;
    std::error_code problem;
    if (!std::filesystem::exists(path, problem)) continue;
    return error(StatusCode::kAlreadyExists,
                 path +
                     " exists, so nothing was written: name only new hosts, or move the folder "
                     "away to get a new certificate");
  }
  return ok_status();
}

StatusOr<InitOutcome> write_cluster(const InitArguments& arguments, const Globals& globals) {
  TERRACE_ASSIGN_OR_RETURN(auto nodes, parse_hosts(arguments.hosts, kDefaultControlPort));
  if (!arguments.hosts_file.empty()) {
    TERRACE_ASSIGN_OR_RETURN(const auto listed, read_hosts_file(arguments.hosts_file));
    nodes.insert(nodes.end(), listed.begin(), listed.end());
  }
  if (nodes.size() > kClusterNodesMax) {
    return wrong_init(std::to_string(nodes.size()) + " hosts; a cluster has at most " +
                      std::to_string(kClusterNodesMax));
  }
  TERRACE_ASSIGN_OR_RETURN(const auto controllers,
                           parse_hosts({arguments.controllers}, kUsualControllerPort));
  std::error_code problem;
  std::string folder = std::filesystem::absolute(arguments.directory, problem).string();
  if (problem)
    return wrong_init("--directory \"" + arguments.directory + "\": " + problem.message());
  while (folder.size() > 1 && folder.ends_with('/')) folder.pop_back();
  InitOutcome out;
  TERRACE_ASSIGN_OR_RETURN(out.added, holds_cluster(folder));
  TERRACE_ASSIGN_OR_RETURN(out.plan, out.added ? stored_plan(arguments, folder, controllers)
                                               : new_plan(arguments, globals, nodes, controllers));
  out.plan.folder = folder;
  TERRACE_RETURN_IF_ERROR(take_host_settings(arguments, out.added, &out.plan));
  TERRACE_RETURN_IF_ERROR(check_ports(nodes, out.plan.controllers));
  TERRACE_RETURN_IF_ERROR(
      assign_folders(nodes, out.added ? controllers : out.plan.controllers, &out));
  std::vector<PlannedFile> files;
  if (!out.added) {
    TERRACE_ASSIGN_OR_RETURN(files, found_cluster(&out.plan));
    files.push_back(admin_environment(out.plan, nodes));
  }
  for (const auto& [name, roles] : out.hosts) {
    TERRACE_ASSIGN_OR_RETURN(const auto own, files_of_host(out.plan, name, roles));
    files.insert(files.end(), own.begin(), own.end());
  }
  TERRACE_RETURN_IF_ERROR(write_new_files(folder, files));
  return out;
}

std::vector<std::string> next_commands(const InitOutcome& done) {
  std::vector<std::string> commands;
  for (const auto& [name, roles] : done.hosts) {
    const std::string folder = done.plan.folder + "/" + name;
    if (done.plan.in_place) {
      const auto start = [&](const char* program, const char* file) {
        commands.push_back(program + (" --config " + shell_word(folder + file)) + " &");
      };
      if (roles.controller) start("terrace-controller", "/etc/terrace/controller.toml");
      if (roles.node) start("terraced", "/etc/terrace/node.toml");
      continue;
    }
    const std::string host = roles.node.value_or(roles.controller.value_or(HostPort())).host;
    const bool ipv6 = host.find(':') != std::string::npos;
    commands.push_back("scp -rp terrace_*.deb " + shell_word(folder) + " " +
                       shell_word("root@" + (ipv6 ? "[" + host + "]" : host) + ":"));
    commands.push_back("ssh root@" + host + " 'apt-get update && apt-get install -y " +
                       "./terrace_*.deb && sh " + name.substr(name.find('/') + 1) + "/install.sh'");
  }
  commands.push_back(". " + shell_word(done.plan.folder + "/admin.env"));
  commands.emplace_back("terrace cluster status");
  return commands;
}

int run_init(const InitArguments& arguments, const Globals& globals) {
  const StatusOr<InitOutcome> done = write_cluster(arguments, globals);
  if (!done.ok()) return report_failure(globals, "cluster init", done.status());
  const ClusterPlan& plan = done->plan;
  Json hosts = Json::array();
  Table table({"folder", "node", "controller"}, true);
  for (const auto& [folder, roles] : done->hosts) {
    const std::string node = roles.node ? endpoint_list({*roles.node}) : "";
    const std::string controller = roles.controller ? endpoint_list({*roles.controller}) : "";
    hosts.push_back({{"folder", folder}, {"node", node}, {"controller", controller}});
    table.add({folder, node, controller});
  }
  if (globals.json) {
    print_json({{"command", "cluster init"},
                {"ok", true},
                {"directory", plan.folder},
                {"added", done->added},
                {"hosts", hosts},
                {"next", next_commands(*done)}});
    return kExitOk;
  }
  std::printf("%s %s\n\n%s\nEach node has %s of dram and %s.\n",
              done->added ? "Added to the cluster in" : "Wrote a new cluster to",
              shown_name(plan.folder).c_str(), table.text().c_str(),
              human_bytes(plan.dram_bytes).c_str(),
              plan.nvme_bytes == 0 ? "no nvme tier (--nvme-bytes)"
                                   : (human_bytes(plan.nvme_bytes) + " of nvme").c_str());
  std::printf(
      "Engines need ca.pem and engines/TENANT.token. Keep the folder, and keep it secret.\n\n"
      "Next:\n");
  for (const std::string& command : next_commands(*done)) {
    std::printf("  %s\n", printable(command).c_str());
  }
  return kExitOk;
}
}  // namespace

void add_cluster_init(Command cluster, Invocation* invocation) {
  const Command command = cluster.add_command(
      "init", "Write the certificates, tokens and configurations of a cluster, or add hosts to it");
  auto arguments = std::make_shared<InitArguments>();
  command.add_option("HOST", &arguments->hosts,
                     "Names or addresses of the nodes. HOST:PORT takes PORT and the next two");
  command.add_option("--hosts-file", &arguments->hosts_file, "File with one host on each line");
  command.add_option("--directory", &arguments->directory, "The cluster's folder").show_default();
  const Option dram = command.add_size("--dram-bytes", &arguments->dram_bytes,
                                       "Size of each node's DRAM tier; default 1GiB");
  const Option nvme =
      command.add_size("--nvme-bytes", &arguments->nvme_bytes,
                       "Size of each node's NVMe tier, in /var/lib/terrace; default: no NVMe tier");
  command.add_option("--tenants", &arguments->tenants,
                     "The tenants that get a token; default: --tenant");
  command.add_option(
      "--controller", &arguments->controllers,
      "The controllers, as HOST[:PORT],... Several need --etcd. Default: the first host");
  command.add_option("--etcd", &arguments->etcd, "The servers of a running etcd, HOST:PORT,...");
  command.add_option("--etcd-ca", &arguments->etcd_ca, "File with the CA of etcd's certificate");
  command.add_option("--name", &arguments->names,
                     "More names in each node's certificate, such as one DNS name for all");
  command.add_option("--failure-domain", &arguments->failure_domain,
                     "The failure domain of these hosts, such as rack-a");
  command.add_option("--listen-host", &arguments->listen_host,
                     "Address on which the servers listen. Default: 0.0.0.0, or :: for a HOST that "
                     "is an IPv6 address");
  command.add_option("--days", &arguments->days, "Days for which the certificates are valid")
      .range(uint32_t{1}, uint32_t{3650})
      .show_default();
  command.add_flag("--in-place", &arguments->in_place,
                   "Try the cluster on this machine: the programs run from the folder");
  command.footer(examples(
      "  terrace cluster init cache-1 cache-2 cache-3 --dram-bytes 64GiB --nvme-bytes 1TiB\n"
      "  terrace cluster init cache-4     # one more, with the same CA and settings\n"
      "  terrace cluster init --hosts-file hosts.txt --controller c-1,c-2 --etcd etcd-1:2379\n"
      "  terrace cluster init 127.0.0.1:7500 127.0.0.1:7510 --in-place\n"));
  command.when_chosen([=] {
    arguments->dram_given = dram.given();
    arguments->nvme_given = nvme.given();
    invocation->run = [arguments](const Globals& globals) { return run_init(*arguments, globals); };
  });
}
}  // namespace terrace
