#include "tools/cli/cluster/host_files.h"

#include <algorithm>
#include <array>
#include <cstdio>

#include "base/digest.h"
#include "base/limits.h"
#include "tools/cli/cluster/hosts.h"

namespace terrace {
namespace {
constexpr const char* kInstallScript = R"(#!/bin/sh
# Installs the files beside this script and starts the services. Run it as root, after the package
# terrace is installed. A file that it replaces stays as NAME.~N~. With DESTDIR it only copies.
set -eu
cd "$(dirname "$0")/etc/terrace"
if [ -n "${DESTDIR:-}" ]; then
  install -D -m 640 --backup=numbered -t "$DESTDIR/etc/terrace" ./*
  exit
fi
if ! getent group terrace >/dev/null; then
  echo "$0: install the package terrace first" >&2
  exit 1
fi
install -D -m 640 -o root -g terrace --backup=numbered -t /etc/terrace ./*
)";

std::string toml_line(const std::string& name, const std::string& value) {
  std::string line = name + " = \"";
  for (const char c : value) {
    const auto byte = static_cast<unsigned char>(c);
    if (byte >= ' ' && byte != 0x7f && c != '"' && c != '\\') {
      line += c;
      continue;
    }
    std::array<char, 8> escaped{};
    std::snprintf(escaped.data(), escaped.size(), "\\u%04x", byte);
    line += escaped.data();
  }
  return line + "\"\n";
}

std::string size_in_file(uint64_t bytes) {
  if (bytes % kGiB == 0) return std::to_string(bytes / kGiB) + "GiB";
  return bytes % kMiB == 0 ? std::to_string(bytes / kMiB) + "MiB" : std::to_string(bytes);
}

/// Where a server listens, and its certificate. `ports` follow each other from the host's port on.
std::string server_lines(const ClusterPlan& plan, const HostPort& host,
                         const std::vector<std::string>& ports, const std::string& stem) {
  std::string listen = plan.listen_host;
  if (listen.empty() && plan.in_place) listen = host.host;
  if (listen.empty()) listen = host.host.find(':') == std::string::npos ? "0.0.0.0" : "::";
  std::string text = toml_line("advertise", join_host_port(host.host, host.port)) +
                     toml_line("listen_host", listen);
  for (size_t i = 0; i < ports.size(); ++i) {
    text += ports[i] + " = " + std::to_string(host.port + i) + "\n";
  }
  return text + toml_line("tls_certificate", stem + ".pem") + toml_line("tls_key", stem + ".key");
}

/// A folder that exists, because the programs make only their data directory.
std::string state_folder(const std::string& root) {
  return root.empty() ? "/var/lib" : root;
}

/// `root`: what stands before /etc.
std::string node_toml(const ClusterPlan& plan, const HostPort& host, const std::string& root) {
  const std::string etc = root + "/etc/terrace/";
  const bool usual = host.port == kDefaultControlPort;
  std::string text =
      "# A node of a cluster, written by `terrace cluster init`. All options: man terraced\n" +
      toml_line("node_id", usual ? host.host : join_host_port(host.host, host.port)) +
      server_lines(plan, host, {"control_port", "data_port", "metrics_port"}, etc + "node") + "\n" +
      toml_line("join", endpoint_list(plan.controllers)) +
      toml_line("controller_ca", etc + "ca.pem") +
      toml_line("controller_token_file", etc + "controller.token");
  if (!plan.failure_domain.empty()) text += toml_line("failure_domain", plan.failure_domain);
  text += "\n" + toml_line("dram_bytes", size_in_file(plan.dram_bytes));
  if (plan.nvme_bytes > 0) {
    text += toml_line("data_directory", state_folder(root) + "/terrace") +
            toml_line("nvme_bytes", size_in_file(plan.nvme_bytes));
  }
  for (const auto& [tenant, token] : plan.tenants) {
    if (!token.empty()) text += token_table(tenant, token);
  }
  return text + token_table(plan.tenants.front().first, plan.admin_token) +
         "admin = true\nany_tenant = true\n";
}

std::string controller_toml(const ClusterPlan& plan, const HostPort& host,
                            const std::string& root) {
  const std::string etc = root + "/etc/terrace/";
  std::string text =
      "# A controller, written by `terrace cluster init`. All options: man terrace-controller\n" +
      server_lines(plan, host, {"control_port", "metrics_port"}, etc + "controller") +
      "\n# The tokens of the nodes and of the administrator.\n" +
      toml_line("token_sha256",
                digest_of_token(plan.controller_token) + "," + digest_of_token(plan.admin_token));
  if (plan.etcd.empty()) {
    return text + toml_line("data_directory", state_folder(root) + "/terrace-controller");
  }
  std::string servers;
  for (const std::string& server : plan.etcd) servers += (servers.empty() ? "" : ",") + server;
  text += toml_line("etcd", servers);
  return plan.etcd_ca.empty() ? text : text + toml_line("etcd_ca", etc + "etcd-ca.pem");
}
}  // namespace

std::string digest_of_token(std::string token) {
  const iovec whole{token.data(), token.size()};
  return sha256_of({&whole, 1}).hex();
}

std::string token_table(const std::string& tenant, const std::string& token) {
  return "\n[[token]]\n" + toml_line("tenant", tenant) +
         toml_line("sha256", digest_of_token(token));
}

std::string folder_of_host(const HostPort& host, uint16_t usual_port) {
  std::string name = host.host;
  std::replace(name.begin(), name.end(), ':', '_');
  return "hosts/" + name + (host.port == usual_port ? "" : "_" + std::to_string(host.port));
}

StatusOr<std::vector<PlannedFile>> files_of_host(const ClusterPlan& plan, const std::string& folder,
                                                 const HostRoles& roles) {
  const std::string root = plan.in_place ? plan.folder + "/" + folder : "";
  const std::string etc = folder + "/etc/terrace/";
  std::vector<PlannedFile> files;
  std::string units;
  if (roles.controller) {
    TERRACE_ASSIGN_OR_RETURN(
        const KeyedCertificate own,
        issue_certificate(plan.authority, {roles.controller->host}, plan.days));
    files.push_back({etc + "controller.toml", controller_toml(plan, *roles.controller, root)});
    files.push_back({etc + "controller.pem", own.certificate});
    files.push_back({etc + "controller.key", own.key});
    if (!plan.etcd_ca.empty()) files.push_back({etc + "etcd-ca.pem", plan.etcd_ca});
    units += " terrace-controller";
  }
  if (roles.node) {
    std::vector<std::string> names = {roles.node->host};
    names.insert(names.end(), plan.names.begin(), plan.names.end());
    TERRACE_ASSIGN_OR_RETURN(const KeyedCertificate own,
                             issue_certificate(plan.authority, names, plan.days));
    files.push_back({etc + "node.toml", node_toml(plan, *roles.node, root)});
    files.push_back({etc + "node.pem", own.certificate});
    files.push_back({etc + "node.key", own.key});
    files.push_back({etc + "ca.pem", plan.authority.certificate});
    files.push_back({etc + "controller.token", plan.controller_token + "\n"});
    units += " terraced";
  }
  if (!plan.in_place) {
    files.push_back(
        {folder + "/install.sh",
         kInstallScript + ("systemctl enable" + units + "\nsystemctl restart" + units + "\n"),
         0700});
  }
  return files;
}

PlannedFile admin_environment(const ClusterPlan& plan, const std::vector<HostPort>& nodes) {
  std::vector<HostPort> named = nodes;
  named.resize(std::min<size_t>(named.size(), kNodesMax));
  return {"admin.env",
          "# For the administrator's shell: . admin.env\nunset TERRACE_TOKEN\n"
          "export TERRACE_ENDPOINTS=" +
              shell_word(endpoint_list(named)) +
              "\nexport TERRACE_TENANT=" + shell_word(plan.tenants.front().first) +
              "\nexport TERRACE_TOKEN_FILE=" + shell_word(plan.folder + "/admin.token") +
              "\nexport TERRACE_TLS_CA_FILE=" + shell_word(plan.folder + "/ca.pem") + "\n"};
}

std::string endpoint_list(const std::vector<HostPort>& hosts) {
  std::string list;
  for (const HostPort& host : hosts) {
    list += (list.empty() ? "" : ",") + join_host_port(host.host, host.port);
  }
  return list;
}

std::string shell_word(const std::string& text) {
  constexpr const char* kPlain =
      "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_-+.,:/@";
  if (!text.empty() && text.find_first_not_of(kPlain) == std::string::npos) return text;
  std::string word = "'";
  for (const char c : text) word += c == '\'' ? std::string("'\\''") : std::string(1, c);
  return word + "'";
}
}  // namespace terrace
