// The calls of a node's control plane that the client uses. grpc_control.h implements them over
// gRPC; tests have a scripted implementation. Implementations are thread-safe. Calls block, at most
// until their timeout.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "client/events.h"
#include "client/terrace.h"
#include "cluster/cluster_view.h"
#include "cluster/links/link_faults.h"
#include "transport/tcp/tcp_options.h"

namespace terrace {

using SessionSecret = std::array<std::byte, 16>;

/// A session that the node has opened for this client, and the addresses for its data.
struct SessionOffer {
  SessionSecret secret{};
  std::vector<std::string> data_addresses;  // numeric host:port, in the order in which to try them
  TlsPeer tls;                              // for the data connections
  std::string shm_socket;                   // on the node's host; empty: none
  std::string shm_host;                     // identity of the node's host (base/system/host.h)
  uint32_t shm_user = 0;                    // user id of the node's process
  NodeInfo node;
  bool takes_prompts = false;  // it knows the messages of version 0.2
  bool takes_prefetch = false;
  bool takes_reports = false;
  bool takes_packed_fetch = false;
  bool takes_data_on_demand = false;
  bool maps_save_ring = false;
  uint32_t rdma_paths_max = 4;
  bool joins = false;                  // it is a member of a cluster, or will be
  std::optional<ClusterView> cluster;  // if it has a newer one than the client
};

class ControlChannel {
 public:
  virtual ~ControlChannel() = default;
  /// kUnavailable or kDeadlineExceeded: the node does not answer. kUnauthenticated,
  /// kPermissionDenied. kFailedPrecondition: another protocol version; the message names both.
  virtual StatusOr<SessionOffer> open_session(const std::string& tenant, uint64_t cluster_epoch,
                                              Nanos timeout) = 0;
  /// The node's cluster view, if it is newer than `epoch`. The node gets the client's `faults`.
  /// Errors as above.
  virtual StatusOr<std::optional<ClusterView>> cluster_view(const SessionSecret& /*secret*/,
                                                            uint64_t /*epoch*/,
                                                            std::span<const LinkFault> /*faults*/,
                                                            Nanos /*timeout*/) {
    return std::optional<ClusterView>();
  }
  /// Returns the node's id of the namespace. `canonical` is canonical_bytes of the fingerprint.
  /// Errors as above, and kFailedPrecondition: the node's fingerprint differs; kUnauthenticated:
  /// the session has ended.
  virtual StatusOr<uint32_t> open_namespace(const SessionSecret& secret, const std::string& name,
                                            const std::string& canonical, Nanos timeout) = 0;
  /// Sends the client's queue pairs to the node and returns the node's, both encoded as in
  /// transport/rdma/rdma_transport.h. Errors as above, and kUnavailable: the node has no RDMA.
  virtual StatusOr<std::string> open_rdma(const SessionSecret& secret, const std::string& endpoint,
                                          Nanos timeout) = 0;
  /// As EventReader::read(). Needs no session.
  virtual StatusOr<EventBatch> read_events(const std::string& /*tenant*/, EventCursor /*from*/,
                                           milliseconds /*wait*/, Nanos /*timeout*/) {
    return error(StatusCode::kUnimplemented, "this channel has no events");
  }
  /// Closes the connection until the next open_session().
  virtual void disconnect() {}
  /// Makes present and later calls return soon with kCancelled.
  virtual void shut_down() = 0;
};
}  // namespace terrace
