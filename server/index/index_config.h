// The options of terrace-index, from a TOML file, the environment and flags.
#pragma once
#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "base/status.h"
#include "proto/index_limits.h"
#include "server/index/store/index_store.h"
#include "server/service/tenant_config.h"

namespace terrace {

struct IndexConfig {
  std::string listen_host = "127.0.0.1";
  uint16_t control_port = kIndexPort;      // gRPC; 0 picks a free one
  uint16_t metrics_port = kIndexPort + 1;  // Prometheus and health; 0 picks a free one
  IndexStoreOptions store;                 // without the quotas in `tenants`
  bool dev = false;                        // needs no token, and no data directory
  std::string tls_certificate;
  std::string tls_key;
  std::string tls_client_ca;
  std::string log_level = "info";
  std::vector<TokenConfig> tokens;
  std::vector<TenantConfig> tenants;      // limits: bytes of memory
  std::vector<std::string> config_files;  // that --config named; not an option

  /// kInvalidArgument names the option, its value and what is possible.
  Status validate() const;
  /// The limits of `tenants` by name.
  std::map<std::string, uint64_t> quotas() const;
};

/// Reads the command line. Flags override the files that --config names. If `help` is not empty
/// afterwards, the caller prints it and exits. kInvalidArgument, kNotFound: a file.
StatusOr<IndexConfig> parse_index_options(int argc, const char* const* argv, std::string* help);
/// Applies a configuration file. kInvalidArgument names the line.
Status apply_index_file(const std::string& path, IndexConfig* config);
/// The effective configuration, without digests of tokens.
std::string to_toml(const IndexConfig& config);
}  // namespace terrace
