// Options and metrics of the RDMA transport. Includes no verbs.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/loop/counter.h"
#include "transport/frames/close_reason.h"

namespace terrace {

struct RdmaOptions {
  /// Ports to use, "mlx5_0" (its first port) or "mlx5_0:2", in the order in which they are paired
  /// with those of the peer. Empty: every active port, at most `paths_max`.
  std::vector<std::string> devices;
  uint32_t paths_max = 8;  // the most ports that are used
  int gid_index = -1;      // -1: prefers RoCE v2, then IPv4 addresses, then the first GID
  uint32_t mtu = 0;        // path MTU in bytes (256 to 4096); 0: the port's MTU
  uint32_t send_queue_bytes_max = 64u << 20;  // per peer, accepted by write() and not yet done
  uint32_t message_queue_max = 4096;          // per peer
  uint32_t peers_max = 4096;
  uint32_t transfers_queued_max = 4096;  // per peer, of any size
  /// The node drops an accepted peer that sends nothing for this long.
  Nanos handshake_timeout = seconds(5);
  /// A peer that sends nothing for this long, while an operation or a message waits for it, is
  /// closed: its process is frozen.
  Nanos send_stall_timeout = seconds(30);
  /// A path whose peer does not acknowledge packets for about this long is dead.
  Nanos dead_peer_timeout = milliseconds(2500);
  Nanos keepalive_interval = seconds(1);  // between the probes of a path
  /// A posted request cannot be recalled. If it does not complete within this time after a cancel
  /// or a quiesce, the transport destroys its queue pair.
  Nanos release_timeout = seconds(1);
  /// The longest time for sending the goodbye to a closed peer.
  Nanos goodbye_timeout = milliseconds(200);
  /// After a completion, poll for this long before sleeping on the completion channel.
  Nanos busy_poll = Nanos(0);
  uint32_t turn_bytes_max = 256u << 10;  // of messages and bounced bytes, per turn of the loop
  uint32_t turn_completions_max = 128;   // per turn of the loop
  /// Bounce buffers of 1 MiB and of 16 KiB, for transfers of unregistered memory.
  uint32_t bounce_buffers = 4;
  uint32_t small_bounce_buffers = 64;
};

/// The defaults, with the ports of a list such as "mlx5_0, mlx5_1:2".
RdmaOptions rdma_options_for(std::string devices);

/// The loop writes these. Any thread may read them.
struct RdmaMetrics {
  Counter bytes_in;   // payload of the peers' writes that landed here, and of this side's reads
  Counter bytes_out;  // payload of this side's writes, and of the peers' reads
  Counter messages_in;
  Counter messages_out;
  Counter writes;         // of this side, completed
  Counter reads;          // of this side, completed
  Counter grants;         // given to peers
  Counter refusals;       // by accept_write() or accept_read(), or because the region was removed
  Counter bounced_bytes;  // copied because the memory was not registered
  Counter frames_in;
  Counter frames_out;
  Counter frames_again;          // sent again over another path
  Counter stale_immediates;      // of writes that had ended already
  Counter registrations;         // now; of all devices
  Counter registered_bytes;      // now; of all devices
  Counter registrations_flying;  // now; regions and expected memory that the NICs are registering
  Counter registration_failures;
  Counter lane_resets;  // data queue pairs replaced on working paths
  Counter paths_up;     // now, all peers
  Counter path_failures;
  Counter queued_bytes;  // now, all peers
  Counter peers;         // now
  std::array<Counter, kCloseReasons> closes;
};
}  // namespace terrace
