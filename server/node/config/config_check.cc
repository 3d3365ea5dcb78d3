// Validates a node's configuration.
#include "base/host_port.h"
#include "base/loop/io_threads.h"
#include "base/system/cpu.h"
#include "server/node/config/config.h"
#include "server/node/config/config_option.h"
#include "server/node/config/node_identity.h"
#include "server/node/config/open_accelerator.h"
#include "server/service/server_certificate.h"

namespace terrace {
namespace {

Status validate_warm_restart(const NodeConfig& config) {
  const std::string& mode = config.warm_restart;
  if (mode != "off" && mode != "keeper" && mode != "systemd" && mode != "auto") {
    return bad_value("warm-restart", mode, "off, keeper, systemd or auto");
  }
  if (mode != "off" && config.store.data_directory.empty()) {
    return bad_value("warm-restart", mode,
                     "needs --data-directory: namespaces and the index are there");
  }
  if (config.keeper_linger.count() < 1 || config.keeper_linger > std::chrono::days(7)) {
    return bad_value("keeper-linger-s", std::to_string(config.keeper_linger.count()),
                     "1 to 604800");
  }
  return ok_status();
}

Status validate_tls(const NodeConfig& config) {
  TERRACE_RETURN_IF_ERROR(
      check_tls_options({config.tls_certificate, config.tls_key, config.tls_client_ca}));
  if (!config.tls_certificate.empty() && config.rdma && !config.unencrypted_rdma) {
    return bad_value("rdma", "true",
                     "RDMA is not encrypted, but TLS is on: false, or add --unencrypted-rdma");
  }
  return ok_status();
}

Status validate_controller(const NodeConfig& config) {
  for (const std::string& endpoint : split_list(config.controller)) {
    const StatusOr<HostPort> parts = split_host_port(endpoint, 0);
    if (parts.ok() && parts->port_given) continue;
    return bad_value("controller", endpoint, "want HOST:PORT, separated by commas");
  }
  if (config.controller_period < milliseconds(100)) {
    return bad_value("controller-period-ms", std::to_string(config.controller_period.count()),
                     "at least 100");
  }
  return ok_status();
}
}  // namespace

std::vector<std::string> NodeConfig::warnings() const {
  return dev ? std::vector<std::string>() : tenants_without_token(tenants, tokens);
}

Status NodeConfig::validate() const {
  const auto bad = [](const std::string& message) {
    return error(StatusCode::kInvalidArgument, message);
  };
  if (node_id.empty()) return bad("node-id is empty");
  if (!dev) TERRACE_RETURN_IF_ERROR(check_tokens(tokens));
  TERRACE_RETURN_IF_ERROR(validate_tls(*this));
  if ((wire_window_bytes != 0 && wire_window_bytes < 2 * kMiB) || wire_window_bytes > kGiB) {
    return bad("wire-window-bytes=" + std::to_string(wire_window_bytes) + ": 2MiB to 1GiB");
  }
  if (const auto parsed = parse_cpu_list(cpus); !parsed.ok()) {
    return bad("cpus: " + parsed.status().message());
  }
  if (poll_for > kPollLongest) {
    return bad("poll-us=" + std::to_string(poll_for.count()) + ": at most " +
               std::to_string(kPollLongest.count()));
  }
  if (io_threads > kIoThreadsMax) {
    return bad("io-threads=" + std::to_string(io_threads) + ": at most " +
               std::to_string(kIoThreadsMax));
  }
  if (sessions_max == 0) return bad("sessions-max=0: at least 1");
  if (operations_in_flight_max == 0) return bad("operations-in-flight-max=0: at least 1");
  if (namespaces_per_tenant_max == 0 || namespaces_per_tenant_max > kNamespacesMax) {
    return bad("namespaces-per-tenant-max=" + std::to_string(namespaces_per_tenant_max) +
               ": 1 to " + std::to_string(kNamespacesMax));
  }
  if (namespace_idle < seconds(1) || namespace_idle > std::chrono::days(366)) {
    return bad("namespace-idle-s=" + std::to_string(namespace_idle.count()) + ": 1 to 31622400");
  }
  if ((fetch_window_bytes != 0 && fetch_window_bytes < kMiB) || fetch_window_bytes > kGiB) {
    return bad("fetch-window-bytes=" + std::to_string(fetch_window_bytes) + ": 1MiB to 1GiB");
  }
  TERRACE_RETURN_IF_ERROR(check_accelerator_name(hbm_device));
  if (!hbm_tenant.empty() && store.hbm_bytes == 0) {
    return bad("hbm-tenant=\"" + hbm_tenant + "\" without hbm-bytes: there is no hbm tier");
  }
  if (!hbm_tenant.empty() && !shm) {
    return bad("hbm-tenant=\"" + hbm_tenant +
               "\" without shm: only shared memory can serve its objects there");
  }
  TERRACE_RETURN_IF_ERROR(validate_controller(*this));
  TERRACE_RETURN_IF_ERROR(validate_membership(*this));
  TERRACE_RETURN_IF_ERROR(validate_warm_restart(*this));
  return store.validate();
}
}  // namespace terrace
