// The gRPC service of proto/controller.proto over a ParameterExchange. Runs on gRPC threads, which
// wait for the exchange.
#pragma once
#include <grpcpp/impl/service_type.h>

#include <functional>
#include <memory>
#include <string>

#include "server/controller/exchange/parameter_exchange.h"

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

/// `authorize` checks the token of a call, which is empty if there is none. All pointers outlive
/// the service, which outlives the server that it is registered with.
using Authorize = std::function<Status(const std::string& token)>;
std::unique_ptr<grpc::Service> make_controller_service(ParameterExchange* exchange,
                                                       const StateStore* store, const Clock* clock,
                                                       Authorize authorize);
}  // namespace terrace
