// Options and metrics of the TCP transport.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>

#include "base/clock.h"
#include "base/limits.h"
#include "base/loop/counter.h"
#include "base/loop/io_threads.h"
#include "transport/frames/close_reason.h"
#include "transport/frames/peer_limit.h"
#include "transport/tls/tls_credentials.h"

namespace terrace {

struct TcpOptions {
  uint32_t send_queue_bytes_max = 128u << 20;  // per peer, accepted and not yet sent
  uint32_t message_queue_max = 4096;           // per peer
  /// Of a frame in either direction, at most kLongFrameBytesMax. The layer above must know that a
  /// peer takes long frames before it sends one.
  uint32_t payload_bytes_max = kFramePayloadBytesMax;
  uint32_t peers_max = kPeersMax;
  /// For the hello of an accepted connection, and for data connections that open on demand.
  Nanos handshake_timeout = seconds(5);
  /// A peer that accepts no byte of a non-empty queue for this long is closed (it stopped reading).
  Nanos send_stall_timeout = seconds(30);
  /// A connection that delivers no byte in the middle of a frame for this long is closed.
  Nanos receive_stall_timeout = seconds(30);
  bool zero_copy = true;  // used where the kernel supports it and really avoids the copy
  uint32_t zero_copy_bytes_min = 64u << 10;
  /// The memory of a zero-copy send is free only when the peer has received the bytes. If that
  /// takes longer than this after a quiesce(), the transport closes the peer's connections, because
  /// nothing else frees the memory. After a cancel() it waits for at least a second.
  Nanos zero_copy_release_timeout = milliseconds(20);
  uint32_t socket_buffer_bytes = 0;  // 0: the kernel's own tuning
  /// Payload that one connection sends, and receives, per turn of the loop at most: one frame, some
  /// 200 us of copying.
  uint32_t turn_bytes_max = 1u << 20;
  /// The same for a while after an urgent message. Messages then wait less behind data, which costs
  /// more CPU per byte.
  uint32_t turn_bytes_urgent = 256u << 10;
  Nanos urgent_time = milliseconds(10);  // after an urgent message
  /// They move the bytes of data connections. Null: the transport's own loop does.
  /// They outlive the transport.
  IoThreads* io_threads = nullptr;
  /// The node's credentials at present, for each accepted connection. Null: without TLS.
  std::function<TlsCredentials::Shared()> tls{};
};

/// How a client connects to a node with TLS.
struct TlsPeer {
  TlsCredentials::Shared credentials;  // null: without TLS
  std::string name;                    // host name or address that the node's certificate must have
};

/// When a client opens the data connections of a session.
enum class DataConnections : uint8_t {
  at_once,    // with the message connection; every node accepts this
  on_demand,  // before the first transfer
};

/// The loop writes these. Any thread may read them.
struct TcpMetrics {
  Counter bytes_in;
  Counter bytes_out;
  Counter frames_in;
  Counter frames_out;
  Counter messages_in;
  Counter messages_out;
  Counter writes_dropped;  // refused by accept_write(), or because the region was removed
  Counter receives;        // kernel requests
  Counter sends;
  Counter zero_copy_sends;
  Counter zero_copy_fallbacks;  // connections on which the kernel copied anyway
  Counter queued_bytes;         // now, all peers
  Counter connections;          // now
  Counter peers;                // now
  Counter accepted;             // connections, in total
  std::array<Counter, kCloseReasons> closes;
};
}  // namespace terrace
