// The transport over RDMA, on reliable queue pairs of libibverbs. A side that wants to read or
// write sends a request to the other one, which grants addresses for this operation only. The NICs
// then move the bytes without either CPU. The caller exchanges the endpoints over its own channel.
// This channel has to be authenticated, because a process that has the endpoint and the secret is
// accepted as the peer.
//
// Includes no verbs, so that it compiles without libibverbs; create() then returns an error.
#pragma once
#include <array>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/loop/loop.h"
#include "transport/rdma/rdma_options.h"
#include "transport/rdma/rdma_route.h"
#include "transport/transport.h"

namespace terrace {

class RdmaTransport final : public Transport {
 public:
  /// Opens the ports of `options` and registers the bounce buffers. kUnavailable: built without
  /// libibverbs, no device, or no active port. kResourceExhausted: over RLIMIT_MEMLOCK,
  /// or out of queues. `loop` and `handler` outlive the transport.
  static StatusOr<std::unique_ptr<RdmaTransport>> create(Loop* loop, TransportHandler* handler,
                                                         const RdmaOptions& options);
  /// The ports of this host, and how create() would use them. Opens them for a moment. Errors as
  /// create().
  static StatusOr<std::vector<RdmaPortReport>> survey(const RdmaOptions& options);
  /// close() must have completed.
  ~RdmaTransport() override;

  /// The endpoint of one side: opaque bytes for the other side, at most 336 of them.
  struct Offer {
    PeerId peer{};
    std::string endpoint;
    std::vector<size_t> ports{};  // of a client's paths, for resolve_routes()
  };
  /// Client: makes the queue pairs. The caller sends their endpoint to the node, in OpenRdma,
  /// together with `secret`. Until establish() the peer does not time out, and only close_peer()
  /// may be called for it, which then causes no callback. kResourceExhausted: too many peers, or
  /// out of queues. kUnavailable: the transport is closing, or all ports are down.
  /// `paths_max`: what the node accepts. Without `on_rail` the node deals its ports in turn.
  StatusOr<Offer> open(std::array<std::byte, 16> secret, size_t paths_max = SIZE_MAX,
                       bool on_rail = true);
  /// Node: pairs the ports in a client's `endpoint` with its own, for accept(). Blocks until the
  /// kernel has resolved the routes, so that the loop does not wait for that: a second if ports do
  /// not answer, and at most two. Thread-safe while the transport lives. kUnavailable: no pair
  /// works; the message lists the ports. kInvalidArgument: a malformed endpoint.
  StatusOr<RdmaRoutes> pair_ports(const std::string& endpoint) const;
  /// Client: resolves the routes to `endpoint`, the answer to `offer`, for establish(). Otherwise
  /// as pair_ports().
  StatusOr<RdmaRoutes> resolve_routes(const Offer& offer, const std::string& endpoint) const;
  /// Client: connects to `endpoint`, the node's answer. `op` completes with OK when the peer can be
  /// used, else with kUnavailable or kDeadlineExceeded; then on_peer_closed() is not called.
  /// `deadline` is a time of the loop's clock. If the call itself returns an error, `op` is
  /// untouched and the offer is forgotten. kInvalidArgument, kFailedPrecondition: a malformed or
  /// incompatible endpoint. kNotFound: no such offer. kUnavailable: no path is left.
  ///
  /// A path that fails, now or later, is skipped and offered again every `path_retry_interval`.
  /// Without `routes` the call blocks while it resolves them.
  Status establish(PeerId peer, const std::string& endpoint, Nanos deadline, Op* op,
                   RdmaRoutes routes = {});
  /// Node: connects to `endpoint`, that of the client, and returns its own. on_peer() follows with
  /// the client's first message. Without one the peer is dropped after `handshake_timeout`. Errors
  /// as open() and establish(). kAlreadyExists: this secret has a peer. `routes` are those of
  /// pair_ports() for this endpoint; without them the call blocks like that function.
  StatusOr<Offer> accept(std::array<std::byte, 16> secret, const std::string& endpoint,
                         RdmaRoutes routes = {});
  /// The ports of this host, as create() found them. Thread-safe.
  const std::vector<RdmaPortReport>& ports() const;
  /// Valid while the transport lives.
  const RdmaMetrics& metrics() const;

  /// Worker threads register the memory with every port, in slices of 1 GiB (0.6 s per GiB with a
  /// software device). Until then operations of this side in it are bounced. Those of peers wait
  /// for their grant, within the window of transfers that each peer has, and no longer than their
  /// `send_stall_timeout`. Regions of equal memory share the registration. kUnavailable: the
  /// transport is closing.
  StatusOr<RegionId> register_region(std::span<std::byte> memory) override;
  /// Memory of a device, such as a GPU, that its driver exported as a dmabuf. The device uses
  /// `addresses` for the bytes from `offset`; the CPU may be unable to access them.
  struct DeviceMemory {
    int dmabuf = -1;  // duplicated, and open as long as the region exists
    uint64_t offset = 0;
    std::span<std::byte> addresses;
    /// The names of the ports that may access it. Empty: all. See on_out_of_reach().
    std::vector<std::string> ports{};
    bool by_address = false;  // the NICs need no dmabuf, as with nvidia-peermem
  };
  /// As register_region(). Operations of this side may use the memory only once it is prepared,
  /// because the CPU copies memory that a NIC has not registered. To verify bytes that arrived
  /// there, copy them to host memory first. when_prepared() reports kUnimplemented if the NIC of a
  /// port does not support dmabufs, and kFailedPrecondition if it rejects this one. In a
  /// TransportSet, call it through register_with(). kInvalidArgument: no descriptor, or no
  /// addresses.
  StatusOr<RegionId> register_device_memory(const DeviceMemory& memory);
  /// Whether the peer has a path now over which it can access the region.
  bool reaches(PeerId peer, RegionId region) const;
  /// kResourceExhausted: over RLIMIT_MEMLOCK (the message says what to do), or the device is full.
  void when_prepared(RegionId region, Op* op) override;
  /// Blocks until all ports have deregistered the memory.
  Status unregister_region(RegionId region) override;
  bool region_in_use(RegionId region) const override;
  /// As register_region(), but peers get no access. Memory that is not registered, or not yet, is
  /// copied through bounce buffers.
  void expect_memory(std::span<std::byte> memory) override;
  /// Deregisters the memory in the background.
  void forget_memory(std::span<std::byte> memory) override;
  Status send_message(PeerId to, const Message& message) override;
  Status write(PeerId to, const Write& write, Op* op) override;
  Status read(PeerId from, const Read& read, Op* op) override;
  /// A posted request cannot be recalled. If it does not complete within `release_timeout`, its
  /// queue pair is destroyed and replaced, and the operation ends with kUnavailable.
  void cancel(Op* op) override;
  /// Requests the peer to stop. If it does not answer within `release_timeout`, the queue pairs
  /// through which it could still write are destroyed and replaced.
  void quiesce(PeerId peer, uint64_t tag, Op* op) override;
  /// Bytes accepted by write() and not acknowledged by the peer's NIC.
  uint64_t queued_bytes(PeerId peer) const override;
  void close_peer(PeerId peer, Status why) override;
  void close(Op* op) override;

 private:
  class Core;
  explicit RdmaTransport(std::unique_ptr<Core> core);
  std::unique_ptr<Core> core_;
};
}  // namespace terrace
