// The transport over TCP. A peer is a group of connections: number 0 carries messages (so that
// lookups never wait behind data), the others data. Those may open later, on demand. An idle peer
// costs no work.
#pragma once
#include <array>
#include <functional>
#include <memory>
#include <string>

#include "base/loop/loop.h"
#include "base/system/handle.h"
#include "transport/tcp/tcp_options.h"
#include "transport/transport.h"

namespace terrace {

class TcpTransport final : public Transport {
 public:
  TcpTransport(Loop* loop, TransportHandler* handler, const TcpOptions& options);
  /// close() must have completed.
  ~TcpTransport() override;

  /// Accepts sessions whose secret `secret_known` accepts. `secret_known` runs on the loop for each
  /// hello that would open a session, and nothing else is parsed before it has returned true. A
  /// data connection that opens on demand needs the secret of an open peer. `bound` is from
  /// bind_tcp_socket(). Returns the port. May be called once only. kUnavailable: in use.
  StatusOr<uint16_t> listen(Fd bound,
                            std::function<bool(std::span<const std::byte, 16>)> secret_known);
  /// The same on a numeric address (transport/frames/socket_address.h); port 0 selects a free one.
  /// kInvalidArgument. kUnavailable: the address cannot be used.
  StatusOr<uint16_t> listen(const std::string& address,
                            std::function<bool(std::span<const std::byte, 16>)> secret_known);
  /// Connects `connections` (2 to kConnectionsPerSessionMax) sockets to a numeric address and
  /// authenticates. `op` completes with OK when the peer can be used, else with kUnavailable or
  /// kDeadlineExceeded; then on_peer_closed() is not called. `deadline` is a time of the loop's
  /// clock. The returned PeerId is valid at once for close_peer(); all other calls return
  /// kUnavailable until the peer is connected. With DataConnections::on_demand, which the node must
  /// support, only the message connection opens now.
  StatusOr<PeerId> connect(const std::string& address, std::array<std::byte, 16> secret,
                           uint32_t connections, Nanos deadline, Op* op, const TlsPeer& tls = {},
                           DataConnections data = DataConnections::at_once);
  /// Opens the data connections of a peer from connect(). Call it once, with the first message that
  /// makes the node write or read. Writes and reads of both sides wait for these connections. `op`
  /// completes with OK when all are open. If one fails or takes longer than `handshake_timeout`,
  /// the peer closes, and `op` completes with the reason before on_peer_closed(). kUnavailable: the
  /// peer is closed, or closes now because this process cannot create the sockets.
  Status open_data_connections(PeerId peer, Op* op);
  const TcpMetrics& metrics() const;

  StatusOr<RegionId> register_region(std::span<std::byte> memory) override;
  void when_prepared(RegionId region, Op* op) override;
  Status unregister_region(RegionId region) override;
  bool region_in_use(RegionId region) const override;
  void expect_memory(std::span<std::byte>) override {}
  void forget_memory(std::span<std::byte>) override {}
  Status send_message(PeerId to, const Message& message) override;
  Status write(PeerId to, const Write& write, Op* op) override;
  Status read(PeerId from, const Read& read, Op* op) override;
  void cancel(Op* op) override;
  void quiesce(PeerId peer, uint64_t tag, Op* op) override;
  uint64_t queued_bytes(PeerId peer) const override;
  void close_peer(PeerId peer, Status why) override;
  void close(Op* op) override;

 private:
  class Core;
  std::unique_ptr<Core> core_;
};
}  // namespace terrace
