#include "tools/cli/node/rdma_checks.h"

#include <sys/resource.h>

#include <algorithm>

#include "client/transport_config.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

constexpr char kPathAdvice[] =
    "the log names the ports and the reason; check their links and routes, or leave them out with "
    "rdma_devices";

Check check_rdma_port(const RdmaPortReport& port) {
  Check check{"rdma " + port.name, Verdict::ok, port.text, ""};
  if (port.active) check.found += "; up to " + std::to_string(port.peers_max) + " peers";
  if (port.used && !port.active) {
    check.verdict = Verdict::warn;
    check.advice = "sessions skip it: check its link and address, or change rdma_devices";
  } else if (port.strict) {
    check.verdict = Verdict::warn;
    check.found += "; refuses relaxed ordering";
    check.advice = "it may be slower: update its driver, or set rdma_relaxed_ordering=false";
  }
  return check;
}

Check check_ports_of_gpu(const ClientConfig& config, const std::string& gpu) {
  const std::string name = "rdma of GPU " + gpu;
  const auto ports = survey_rdma_ports(config, gpu);
  if (!ports.ok()) return {name, Verdict::warn, ports.status().message(), "change rdma_devices"};
  std::string used;
  for (const RdmaPortReport& port : *ports) {
    if (!port.used) continue;
    used += (used.empty() ? "" : ", ") + port.name + " at distance " +
            std::to_string(port.gpu_distance);
  }
  return {name, Verdict::ok, "its client uses " + used, ""};
}

/// Each port's registration of the same memory counts against the limit again.
Check check_rdma_memlock(const ClientConfig& config, uint64_t ports) {
  rlimit limit{};
  ::getrlimit(RLIMIT_MEMLOCK, &limit);
  if (limit.rlim_cur == RLIM_INFINITY) return {"rdma memlock", Verdict::ok, "unlimited", ""};
  const uint64_t rings = config.load_ring_bytes + config.save_ring_bytes;
  return {
      "rdma memlock", Verdict::warn,
      human_bytes(limit.rlim_cur) + "; each of " + std::to_string(ports) + " ports locks " +
          human_bytes(rings) + " for an engine's rings, or all DRAM of a node",
      "without CAP_IPC_LOCK, engines fail above it and nodes copy: LimitMEMLOCK=infinity in the "
      "unit, or `ulimit -l unlimited`"};
}
}  // namespace

std::vector<Check> check_rdma_ports(const Globals& globals) {
  ClientConfig config;
  config.rdma_devices = globals.rdma_devices;
  config.transport_options = globals.transport_options;
  const auto ports = survey_rdma_ports(config, "");
  if (!ports.ok()) {
    if (globals.data_path != DataPath::rdma && globals.rdma_devices.empty()) return {};
    return {{"rdma", Verdict::fail, ports.status().message(), "see `rdma link` and `ibv_devinfo`"}};
  }
  std::vector<Check> checks;
  for (const RdmaPortReport& port : *ports) checks.push_back(check_rdma_port(port));
  for (const std::string& gpu : gpus_of_this_host()) {
    checks.push_back(check_ports_of_gpu(config, gpu));
  }
  const auto used = std::ranges::count(*ports, true, &RdmaPortReport::used);
  checks.push_back(check_rdma_memlock(config, static_cast<uint64_t>(used)));
  return checks;
}

Check check_rdma_paths(const Client& client) {
  const ClientStatistics counts = client.statistics();
  const bool fine =
      counts.rdma_paths_up > 0 && counts.rdma_paths_down == 0 && counts.rdma_spare_paths == 0;
  return {"rdma paths", fine ? Verdict::ok : Verdict::warn,
          std::to_string(counts.rdma_paths_up) + " pairs of ports work, " +
              std::to_string(counts.rdma_paths_down) + " are skipped, " +
              std::to_string(counts.rdma_spare_paths) + " use a spare port",
          fine ? "" : kPathAdvice};
}

std::optional<Check> check_rdma_of_node(const std::string& node,
                                        const proto::NodeStatusReply& status) {
  if (status.counters().count("rdma_paths_up") == 0) return std::nullopt;
  Check check{"rdma of node " + node, Verdict::ok,
              std::to_string(status.counters().at("rdma_paths_up")) + " paths work", ""};
  const auto warn_of = [&](const char* counter, const char* what, const char* advice) {
    const auto found = status.counters().find(counter);
    if (found == status.counters().end() || found->second == 0) return;
    check.verdict = Verdict::warn;
    check.found += "; " + std::to_string(found->second) + what;
    check.advice = advice;
  };
  warn_of("rdma_strict_ports", " ports refuse relaxed ordering", "update the node's drivers");
  warn_of("rdma_spare_paths", " have used a spare port", kPathAdvice);
  warn_of("rdma_paths_down", " are down", kPathAdvice);
  warn_of("rdma_registration_failures", " registrations failed",
          "that memory is copied: give the node LimitMEMLOCK=infinity");
  return check;
}
}  // namespace terrace
