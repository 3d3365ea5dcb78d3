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
#include "transport/frames/peer_limit.h"

namespace terrace {

struct RdmaMetrics;

/// transport/options/transport_options.cc has the names and limits of these fields.
struct RdmaOptions {
  /// Names of ports, or a filter; see choose_rdma_ports(). Empty: all ports.
  std::vector<std::string> devices;
  uint32_t paths_max = 8;        // the most ports that are used
  int gid_index = -1;            // -1: prefers RoCE v2, then IPv4 addresses, then the first GID
  uint32_t mtu = 0;              // path MTU in bytes (256 to 4096); 0: the port's MTU
  uint32_t traffic_class = 0;    // of RoCE packets: DSCP times 4, plus the ECN bits
  uint32_t service_level = 0;    // of InfiniBand, or the priority of a VLAN
  uint32_t partition_index = 0;  // in the port's table of partition keys
  bool relaxed_ordering = true;  // of the PCIe accesses to data, where the card accepts it
  /// Of 8 KiB, per port. All peers share them, and a sender waits while none is free.
  uint32_t receive_buffers_max = 16384;
  Nanos path_retry_interval = seconds(5);  // the client tries a failed path again after this time
  uint32_t send_queue_bytes_max = 64u << 20;  // per peer, accepted by write() and not yet done
  uint32_t message_queue_max = 4096;          // per peer
  uint32_t peers_max = kPeersMax;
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
  bool on_own_host = false;       // a client uses RDMA also where it could use shared memory
  uint32_t gpu_distance_max = 0;  // of the ports that access a GPU's memory; see RdmaPortChoice
  /// The PCI address of the GPU to which the ports should be near. Empty: near to `near_cpus`.
  std::string near_gpu{};
  std::vector<uint32_t> near_cpus{};  // empty: those of the thread that creates the transport
  /// Where the transport counts, for an owner that reads them after its end. Null: in itself.
  RdmaMetrics* metrics = nullptr;
};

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
  Counter lane_resets;    // data queue pairs replaced on working paths
  Counter paths_up;       // now, all peers: a packet has crossed them
  Counter paths_down;     // now, all peers: failed or skipped, and not restored
  Counter path_failures;  // of paths that were up
  Counter paths_skipped;  // attempts to connect a path that failed
  Counter paths_restored;
  Counter spare_paths;      // over a spare port, because no other pair worked
  Counter strict_ports;     // now: ports that refuse relaxed ordering
  Counter receive_buffers;  // now; of all devices
  Counter queued_bytes;     // now, all peers
  Counter peers;            // now
  std::array<Counter, kCloseReasons> closes;
};

/// One port of this host, as a transport would use it. For people.
struct RdmaPortReport {
  std::string name;
  bool used = false;       // also as a spare
  bool active = false;     // known only if it is used
  std::string text;        // its use and the reason, its link layer, rate and subnet
  bool strict = false;     // it refuses the relaxed ordering that the options ask for
  uint32_t peers_max = 0;  // for which its queues have room, at most that of the options
  bool spare = false;
  uint32_t gpu_distance = 0;  // as in RdmaPortChoice
};
}  // namespace terrace
