// The options of a controller, from a TOML file, the environment and flags.
#pragma once
#include <chrono>
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "server/controller/stores/etcd_config.h"

namespace terrace {

struct ControllerConfig {
  std::string listen_host = "127.0.0.1";
  uint16_t control_port = 7413;  // gRPC; 0 picks a free one
  uint16_t metrics_port = 7414;  // Prometheus and health; 0 picks a free one
  std::string advertise;         // HOST[:PORT] under which nodes reach it; empty: its own name
  std::string data_directory;    // of a controller that is alone; empty: see `etcd`
  EtcdConfig etcd;
  std::chrono::milliseconds merge_period{10'000};
  std::chrono::seconds node_gone_after{600};
  std::chrono::seconds node_remove_after{0};
  double copy_share = 0.05;
  std::string token_sha256;  // of the tokens of nodes, separated by commas
  bool dev = false;          // needs no token, and no place for the parameters
  std::string tls_certificate;
  std::string tls_key;
  std::string tls_client_ca;
  std::string log_level = "info";
  std::vector<std::string> config_files;  // that --config named; not an option

  /// kInvalidArgument names the option, its value and what is possible.
  Status validate() const;
  /// The digests of `token_sha256`. kInvalidArgument: one is none, or there is none without `dev`.
  StatusOr<std::vector<std::string>> tokens() const;
};

/// Reads the command line. Flags override the file that --config names. If `help` is not empty
/// afterwards, the caller prints it and exits. kInvalidArgument, kNotFound: a file.
StatusOr<ControllerConfig> parse_controller_options(int argc, const char* const* argv,
                                                    std::string* help);
/// Applies a configuration file. kInvalidArgument names the line.
Status apply_controller_file(const std::string& path, ControllerConfig* config);
/// The effective configuration, without digests of tokens.
std::string to_toml(const ControllerConfig& config);
}  // namespace terrace
