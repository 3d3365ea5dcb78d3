// The options of a node, from a TOML file and flags. The node validates them and prints them at
// start. No other part of the node reads option files, flags or the environment.
#pragma once
#include <chrono>
#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "server/service/systemd_environment.h"
#include "server/service/tenant_config.h"
#include "storage/types/store_config.h"
#include "transport/options/transport_options.h"

namespace terrace {

struct NodeConfig {
  std::string node_id = "node-0";  // with `join`, parse_command_line() makes the default unique
  bool node_id_given = false;      // not an option
  std::string listen_host = "127.0.0.1";
  uint16_t control_port = 7410;  // gRPC; 0 picks a free one
  uint16_t data_port = 7411;     // framed protocol; 0 picks a free one
  uint16_t metrics_port = 7412;  // Prometheus; 0 picks a free one
  bool metrics = true;
  bool rdma = false;       // clients may exchange queue pairs
  bool shm = true;         // clients of this host may use shared memory
  std::string shm_socket;  // path or @name of the socket for them; empty: the node chooses an @name
  bool dev = false;        // no tokens needed; any client may name any tenant
  std::string tls_certificate;  // PEM files; empty: no TLS
  std::string tls_key;
  std::string tls_client_ca;      // who signs the clients' certificates; empty: they need none
  bool unencrypted_rdma = false;  // accept RDMA although TLS is on
  std::string controller;         // of the fleet: HOST:PORT, separated by commas; empty: none
  std::chrono::milliseconds controller_period{15'000};
  std::string controller_token_file;
  std::string controller_ca;  // PEM file; empty: no TLS to the controller
  std::string join;  // controllers of the cluster: HOST[:PORT], separated by commas; empty: none
  std::string advertise;  // HOST[:PORT] for clients; empty: from listen_host or the host's name
  double weight = 0;      // 0: its capacity in GiB
  std::string failure_domain;
  std::string index;  // HOST[:PORT] of an index service; empty: none, or with `dev` its own
  std::vector<std::string> config_files;  // that --config named; not an option
  std::string log_level = "info";
  std::vector<TokenConfig> tokens;
  std::vector<TenantConfig> tenants;  // limits: bytes per second, to and from all their clients
  StoreConfig store;
  TransportOptions transports;
  std::string cpus;                       // CPUs of the data loop, "0-3,8"; empty: any
  std::chrono::microseconds poll_for{0};  // how long the data loop polls before it sleeps
  uint32_t io_threads = 0;                // as io_threads_for()
  std::string hbm_device = "cuda:0";      // device of the HBM tier, if store.hbm_bytes > 0
  std::string hbm_tenant;  // the HBM tier holds objects of this tenant only; empty: of all tenants
  /// What retains the DRAM tier between runs: off, keeper, systemd, auto.
  std::string warm_restart = "off";
  std::string keeper_socket;                // of the keeper; empty: KEEPER in the data directory
  std::chrono::seconds keeper_linger{300};  // how long the keeper waits for the next node
  SystemdEnvironment systemd;               // of this process, not an option
  uint32_t sessions_max = 16384;
  uint32_t operations_in_flight_max = 4096;  // of the node; further operations are refused
  uint64_t fetch_window_bytes = 0;           // per operation, read ahead of the connection
  uint64_t wire_window_bytes = 0;            // of all operations, in flight at once
  uint64_t view_bytes_max = 0;               // in views over shared memory; 0: a quarter of DRAM
  uint32_t namespaces_per_tenant_max = 1024;
  std::chrono::seconds namespace_idle{600};  // after which the node drops an empty namespace
  uint64_t namespace_pinned_bytes_max = 0;   // of pinned objects; 0: 1/8 of max(DRAM, NVMe)
  /// A view that is older than this may be revoked to make room for another one.
  std::chrono::milliseconds view_hold_max{60'000};
  std::chrono::milliseconds view_grace{1'000};  // how long revoked bytes are not reused
  std::chrono::milliseconds lease_max{60'000};
  std::chrono::milliseconds operation_deadline_max{60'000};
  /// How long a clean shutdown waits for operations.
  std::chrono::milliseconds drain_timeout{10'000};

  /// kInvalidArgument names the option, its value and its limit. A node without `dev` needs tokens.
  Status validate() const;
  /// Chooses the windows that are 0, for so many I/O threads.
  void size_for(uint32_t threads);
  /// What has no effect, with file and line. The node starts, because earlier versions did.
  std::vector<std::string> warnings() const;
};

/// Reads the command line. Flags override the file that --config names. kInvalidArgument names the
/// flag and the allowed values; kNotFound names a missing file. If `help` is not empty afterwards,
/// the caller prints it and exits.
StatusOr<NodeConfig> parse_command_line(int argc, const char* const* argv, std::string* help);
/// Applies TOML text to `config`. kInvalidArgument: an unknown word, a wrong type or a wrong value;
/// the message begins with "SOURCE:LINE: ".
Status apply_toml(const std::string& text, const std::string& source, NodeConfig* config);
/// Applies a configuration file. Errors as read_text_file() and apply_toml().
Status apply_file(const std::string& path, NodeConfig* config);
/// The effective configuration as TOML that apply_toml() accepts. Token digests are left out.
std::string to_toml(const NodeConfig& config);
}  // namespace terrace
