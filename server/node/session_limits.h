// Warnings at a node's start about limits of the machine that admit fewer than `sessions_max`.
#pragma once
#include <sys/resource.h>

#include <algorithm>
#include <cstdint>

#include "base/system/log.h"
#include "server/node/config/config.h"

namespace terrace {

/// Logs a warning if this process may open too few files for its sessions.
inline void warn_of_few_open_files(const NodeConfig& config) {
  constexpr uint64_t kFilesPerSession = 4;  // gRPC, messages, and two data connections
  const uint64_t wanted = kFilesPerSession * config.sessions_max;
  rlimit limit{};
  if (::getrlimit(RLIMIT_NOFILE, &limit) != 0 || limit.rlim_cur >= wanted) return;
  log_warning(
      "event=few_open_files limit={} wanted={} sessions_max={} cure=\"raise the hard limit of open "
      "files (LimitNOFILE, ulimit -Hn), or lower sessions_max to {}\"",
      limit.rlim_cur, wanted, config.sessions_max, limit.rlim_cur / kFilesPerSession);
}

/// Logs a warning if the queues of `port` have room for too few peers. The default of
/// `sessions_max` is slightly more than the largest completion queue of a ConnectX card serves.
/// With that default, room for half of it is therefore enough.
inline void warn_of_few_rdma_peers(const NodeConfig& config, const RdmaPortReport& port) {
  const bool is_default = config.sessions_max == NodeConfig().sessions_max;
  const uint32_t sessions = is_default ? config.sessions_max / 2 : config.sessions_max;
  if (port.peers_max >= std::min(config.transports.rdma.peers_max, sessions)) return;
  log_warning(
      "event=rdma_few_peers port={} peers_max={} sessions_max={} why=\"its queues have room for no "
      "more\" cure=\"set rdma_peers_max to this number, and let further clients use TCP\"",
      port.name, port.peers_max, config.sessions_max);
}
}  // namespace terrace
