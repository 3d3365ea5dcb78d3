#include "client/session/grpc_control.h"

#include <grpcpp/grpcpp.h>

#include <algorithm>
#include <cstring>
#include <utility>
#include <vector>

#include "base/host_port.h"
#include "base/system/host.h"
#include "base/version.h"
#include "client/session/grpc_caller.h"
#include "proto/cluster_messages.h"
#include "proto/control.grpc.pb.h"
#include "proto/message_kind.h"
#include "transport/frames/socket_address.h"

namespace terrace {
namespace {

StatusOr<EventBatch> unpack_events(const proto::ReadEventsReply& reply, const std::string& node) {
  const auto malformed = [&node](const char* what) {
    return error(StatusCode::kInternal, "node " + node + " sent " + what);
  };
  const std::string& packed = reply.events();
  if (packed.size() % sizeof(TierChange) != 0) return malformed("a part of an event");
  EventBatch batch;
  batch.gap = reply.gap();
  batch.next = {reply.log(), reply.sequence()};
  batch.events.resize(packed.size() / sizeof(TierChange));
  std::ranges::copy(packed, reinterpret_cast<char*>(batch.events.data()));
  for (const auto& [id, name] : reply.namespaces()) batch.namespaces[NamespaceId{id}] = name;
  for (const TierChange& event : batch.events) {
    if (!batch.namespaces.contains(event.ns)) return malformed("an event without its namespace");
  }
  return batch;
}

class GrpcControl final : public ControlChannel {
 public:
  GrpcControl(const std::string& endpoint, const ClientConfig& config)
      : endpoint_(endpoint), client_name_(config.name), caller_("node", endpoint, config) {}

  StatusOr<SessionOffer> open_session(const std::string& tenant, uint64_t cluster_epoch,
                                      Nanos timeout) override {
    SessionOffer offer;
    TERRACE_ASSIGN_OR_RETURN(const auto stub, caller_.connect(&offer.tls));
    proto::OpenSessionRequest request;
    request.set_protocol_version(kProtocolVersion);
    request.set_tenant(tenant);
    request.set_client(std::string("terrace/") + kVersion);
    request.set_client_name(client_name_);
    request.set_host(host_identity(false));
    request.set_cluster_epoch(cluster_epoch);
    proto::OpenSessionReply reply;
    std::string reached;
    TERRACE_RETURN_IF_ERROR(caller_.call(timeout, [&](grpc::ClientContext* context) {
      grpc::Status status = stub->OpenSession(context, request, &reply);
      reached = context->peer();
      return status;
    }));
    if (reply.protocol_version() != kProtocolVersion) {
      return error(StatusCode::kFailedPrecondition,
                   "client speaks protocol " + std::to_string(kProtocolVersion) + ", node " +
                       endpoint_ + " speaks " + std::to_string(reply.protocol_version()));
    }
    if (reply.secret().size() != offer.secret.size() || reply.data_port() == 0 ||
        reply.data_port() > 65535) {
      return error(StatusCode::kInternal, "node " + endpoint_ + " offered a secret of " +
                                              std::to_string(reply.secret().size()) +
                                              " bytes and data port " +
                                              std::to_string(reply.data_port()));
    }
    std::memcpy(offer.secret.data(), reply.secret().data(), offer.secret.size());
    TERRACE_ASSIGN_OR_RETURN(offer.data_addresses,
                             data_addresses(reached, static_cast<uint16_t>(reply.data_port())));
    offer.shm_socket = reply.shm_socket();
    offer.shm_host = reply.shm_host();
    offer.shm_user = reply.shm_user();
    offer.node = {reply.node_id(), reply.version(), reply.boot_id(), DataPath::automatic};
    offer.node.index_endpoint = reply.index_endpoint();
    if (reply.index_endpoint().empty() && reply.has_index()) offer.node.index_endpoint = endpoint_;
    offer.takes_prompts = reply.takes_prompts();
    offer.takes_prefetch = reply.takes_prefetch();
    offer.takes_reports = reply.takes_reports();
    offer.takes_packed_fetch = reply.takes_packed_fetch();
    offer.takes_data_on_demand = reply.takes_data_on_demand();
    offer.maps_save_ring = reply.maps_save_ring();
    if (reply.rdma_paths_max() > 0) offer.rdma_paths_max = reply.rdma_paths_max();
    offer.joins = reply.joins();
    if (reply.has_cluster()) {
      TERRACE_ASSIGN_OR_RETURN(offer.cluster, unpack_cluster_view(reply.cluster()));
    }
    return offer;
  }

  StatusOr<std::optional<ClusterView>> cluster_view(const SessionSecret& secret, uint64_t epoch,
                                                    std::span<const LinkFault> faults,
                                                    Nanos timeout) override {
    const std::shared_ptr<proto::Control::Stub> stub = caller_.current();
    if (stub == nullptr) return error(StatusCode::kUnavailable, "no session with " + endpoint_);
    proto::GetClusterViewRequest request;
    request.set_secret(secret.data(), secret.size());
    request.set_cluster_epoch(epoch);
    for (const LinkFault& fault : faults) pack_link_fault(fault, request.add_faults());
    proto::GetClusterViewReply reply;
    TERRACE_RETURN_IF_ERROR(caller_.call(timeout, [&](grpc::ClientContext* context) {
      return stub->GetClusterView(context, request, &reply);
    }));
    if (!reply.has_cluster()) return std::optional<ClusterView>();
    TERRACE_ASSIGN_OR_RETURN(ClusterView view, unpack_cluster_view(reply.cluster()));
    return std::optional(std::move(view));
  }

  StatusOr<EventBatch> read_events(const std::string& tenant, EventCursor from, milliseconds wait,
                                   Nanos timeout) override {
    TERRACE_ASSIGN_OR_RETURN(const auto stub, caller_.current_or_new());
    proto::ReadEventsRequest request;
    request.set_tenant(tenant);
    request.set_log(from.log);
    request.set_sequence(from.sequence);
    request.set_wait_ms(static_cast<uint32_t>(wait.count()));
    proto::ReadEventsReply reply;
    const Status called = caller_.call(timeout, [&](grpc::ClientContext* context) {
      return stub->ReadEvents(context, request, &reply);
    });
    if (called.ok()) return unpack_events(reply, endpoint_);
    disconnect();  // the next read has no backoff of gRPC, and reads the token and TLS files again
    return called;
  }

  void disconnect() override { caller_.disconnect(); }

  StatusOr<uint32_t> open_namespace(const SessionSecret& secret, const std::string& name,
                                    const std::string& canonical, Nanos timeout) override {
    const std::shared_ptr<proto::Control::Stub> stub = caller_.current();
    if (stub == nullptr) return error(StatusCode::kUnavailable, "no session with " + endpoint_);
    proto::OpenNamespaceRequest request;
    request.set_secret(secret.data(), secret.size());
    request.set_name(name);
    request.set_fingerprint(canonical);
    proto::OpenNamespaceReply reply;
    TERRACE_RETURN_IF_ERROR(caller_.call(timeout, [&](grpc::ClientContext* context) {
      return stub->OpenNamespace(context, request, &reply);
    }));
    return reply.namespace_id();
  }

  StatusOr<std::string> open_rdma(const SessionSecret& secret, const std::string& endpoint,
                                  Nanos timeout) override {
    const std::shared_ptr<proto::Control::Stub> stub = caller_.current();
    if (stub == nullptr) return error(StatusCode::kUnavailable, "no session with " + endpoint_);
    proto::OpenRdmaRequest request;
    request.set_secret(secret.data(), secret.size());
    request.set_endpoint(endpoint);
    proto::OpenRdmaReply reply;
    TERRACE_RETURN_IF_ERROR(caller_.call(timeout, [&](grpc::ClientContext* context) {
      return stub->OpenRdma(context, request, &reply);
    }));
    return reply.endpoint();
  }

  void shut_down() override { caller_.shut_down(); }

 private:
  /// Where the node's data port may be, best first. The session is on the machine that gRPC
  /// reached. The data port may listen on another address of the same name, such as IPv4 only.
  /// Blocks.
  StatusOr<std::vector<std::string>> data_addresses(const std::string& reached,
                                                    uint16_t port) const {
    std::vector<std::string> hosts;
    if (const std::string host = host_of_peer(reached); !host.empty()) hosts.push_back(host);
    TERRACE_ASSIGN_OR_RETURN(const HostPort parts, split_host_port(endpoint_, port));
    const StatusOr<std::vector<std::string>> named = look_up_host(parts.host);
    if (!named.ok() && hosts.empty()) return named.status();
    if (named.ok()) hosts.insert(hosts.end(), named->begin(), named->end());
    std::vector<std::string> addresses;
    for (const std::string& host : hosts) {
      std::string address = join_host_port(host, port);
      if (std::find(addresses.begin(), addresses.end(), address) != addresses.end()) continue;
      addresses.push_back(std::move(address));
    }
    return addresses;
  }

  const std::string endpoint_;
  const std::string client_name_;
  GrpcCaller<proto::Control> caller_;  // its channel is that of the last session
};
}  // namespace

std::unique_ptr<ControlChannel> grpc_control(const std::string& endpoint,
                                             const ClientConfig& config) {
  return std::make_unique<GrpcControl>(endpoint, config);
}
}  // namespace terrace
