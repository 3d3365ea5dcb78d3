// The gRPC service of proto/controller.proto over a ParameterExchange and a MemberRegistry. Runs on
// gRPC threads, which wait for them.
#pragma once
#include <grpcpp/impl/service_type.h>

#include <atomic>
#include <functional>
#include <memory>
#include <string>

#include "server/controller/exchange/parameter_exchange.h"
#include "server/controller/members/member_registry.h"

namespace terrace {
namespace proto {
class ExchangeReply;
class ExchangeRequest;
}  // namespace proto

/// Answers one request of a node; the service does no more than that after the caller's token.
/// Blocks for at most kExchangeTimeout.
inline constexpr Nanos kExchangeTimeout = seconds(30);
Status answer_exchange(const proto::ExchangeRequest& request, ParameterExchange* exchange,
                       proto::ExchangeReply* reply);

/// Calls of the service, refused ones too.
struct ControllerCallCounts {
  std::atomic<uint64_t> exchange{0};
  std::atomic<uint64_t> controller_status{0};
  std::atomic<uint64_t> heartbeat{0};
  std::atomic<uint64_t> cluster_status{0};
  std::atomic<uint64_t> set_node_state{0};
  std::atomic<uint64_t> sync_purges{0};
  std::atomic<uint64_t> sync_tenants{0};
};

/// `authorize` checks the token of a call, which is empty if there is none. All pointers outlive
/// the service, which outlives the server that it is registered with.
/// `certificate_end` is as ClusterStatusReply.certificate_end_s.
using CertificateEnd = std::function<int64_t()>;
using Authorize = std::function<Status(const std::string& token)>;
std::unique_ptr<grpc::Service> make_controller_service(ParameterExchange* exchange,
                                                       MemberRegistry* members,
                                                       ControllerCallCounts* calls,
                                                       const StateStore* store, const Clock* clock,
                                                       Authorize authorize,
                                                       CertificateEnd certificate_end);
/// For the controller inside a node. The service starts a registry of its own with the first call
/// about members, so it has no thread for it until a node joins.
std::unique_ptr<grpc::Service> make_controller_service(ParameterExchange* exchange,
                                                       StateStore* store, const Clock* clock,
                                                       Authorize authorize);
}  // namespace terrace
