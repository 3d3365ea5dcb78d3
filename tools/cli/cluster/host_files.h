// The files that `terrace cluster init` writes for one host and for the administrator. They are
// made in memory, with new keys. Single-threaded.
#pragma once
#include <sys/types.h>

#include <cstdint>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/host_port.h"
#include "base/status.h"
#include "tools/cli/cluster/certificates.h"

namespace terrace {

struct PlannedFile {
  std::string path;  // in the cluster's folder
  std::string text;
  mode_t mode = 0600;
};

/// What the hosts that one command writes have in common.
struct ClusterPlan {
  std::string folder;  // absolute
  bool in_place = false;
  KeyedCertificate authority;
  std::string admin_token;
  std::string controller_token;
  std::vector<std::pair<std::string, std::string>>
      tenants;  // name and token; at least one. An empty token is revoked
  std::vector<HostPort> controllers;
  std::vector<std::string> etcd;
  std::string etcd_ca;             // PEM
  std::vector<std::string> names;  // in the certificates of all nodes
  std::string listen_host;         // empty: by the host
  std::string failure_domain;
  uint64_t dram_bytes = 0;
  uint64_t nvme_bytes = 0;
  uint32_t days = 0;
};

/// What runs from one folder.
struct HostRoles {
  std::optional<HostPort> node;
  std::optional<HostPort> controller;
};

/// For example "hosts/cache-1". It has the port unless that is `usual_port`, and no colon, which
/// scp would misread.
std::string folder_of_host(const HostPort& host, uint16_t usual_port);
/// Errors as issue_certificate().
StatusOr<std::vector<PlannedFile>> files_of_host(const ClusterPlan& plan, const std::string& folder,
                                                 const HostRoles& roles);
/// The variables of `terrace` for the administrator, as a shell script.
PlannedFile admin_environment(const ClusterPlan& plan, const std::vector<HostPort>& nodes);

/// The 64 hex digits by which configurations name a token.
std::string digest_of_token(std::string token);
/// The table [[token]] of a tenant, after an empty line.
std::string token_table(const std::string& tenant, const std::string& token);

/// The endpoints with commas between them.
std::string endpoint_list(const std::vector<HostPort>& hosts);
/// `text` as one word of a POSIX shell.
std::string shell_word(const std::string& text);
}  // namespace terrace
