// Options and metrics of the shared-memory transport.
#pragma once
#include <array>
#include <cstdint>

#include "base/clock.h"
#include "base/loop/counter.h"
#include "base/loop/io_threads.h"
#include "transport/frames/close_reason.h"
#include "transport/frames/peer_limit.h"

namespace terrace {

struct ShmOptions {
  uint64_t send_queue_bytes_max = uint64_t{64} << 20;  // per peer, accepted and not yet copied
  uint64_t message_bytes_max = uint64_t{16} << 20;     // per peer, not yet taken by the kernel
  uint32_t peers_max = kPeersMax;
  Nanos handshake_timeout = seconds(5);
  /// A peer that reads or copies nothing for this long, while something waits for it, is closed.
  Nanos stall_timeout = seconds(30);
  /// The shared memory of a cancelled write is free when the peer confirms that it does not copy
  /// it. A peer that does not answer for this long is closed.
  Nanos release_timeout = seconds(1);
  /// Bytes that one turn of the loop copies; fewer for a while after an urgent message.
  uint32_t turn_bytes_max = 1u << 20;
  uint32_t turn_bytes_urgent = 256u << 10;
  Nanos urgent_time = milliseconds(10);
  /// Accepts clients that run as the node's own user. They could open a read-only descriptor again
  /// for writing.
  bool same_user_allowed = false;
  /// They make the large copies. Null: the transport's own loop does. They outlive the transport.
  IoThreads* io_threads = nullptr;
  /// Without `io_threads`: one more thread takes a part of long runs of incoming writes.
  bool second_thread = false;
};

/// The loop writes these. Any thread may read them.
struct ShmMetrics {
  Counter bytes_in;             // copied into memory of this side
  Counter bytes_out;            // that the peer copied, or can read in a shared file
  Counter bytes_bounced;        // of these, copied through the bounce area
  Counter bytes_second_thread;  // of bytes_in
  Counter messages_in;
  Counter messages_out;
  Counter writes_in;
  Counter writes_out;
  Counter writes_dropped;  // refused by accept_write(), or because the region was removed
  Counter files_shared;    // memory files shared with peers, in total
  Counter files_mapped;    // now; shared by peers
  Counter area_bytes;      // of areas that are mapped now, both directions
  Counter peers;           // now
  Counter accepted;        // connections, in total
  std::array<Counter, kCloseReasons> closes;
};
}  // namespace terrace
