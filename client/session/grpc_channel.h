// gRPC channels to nodes, for the SDK and the command line, and what their errors mean to people.
#pragma once
#include <grpcpp/grpcpp.h>

#include <memory>
#include <string>

#include "base/status.h"
#include "transport/tcp/tcp_options.h"

namespace terrace {

/// A channel to the node's control port. It ignores http_proxy, accepts answers of any size that a
/// node gives, and ends the calls of a node that is silent for 15 s. Connects with the first call.
/// kInvalidArgument: `endpoint` is not HOST or HOST:PORT. `tls`: see tls_peer_of().
StatusOr<std::shared_ptr<grpc::Channel>> open_channel(const std::string& endpoint,
                                                      const TlsPeer& tls);
/// The status of a call to `node`. The message names the node, and the cure if gRPC failed.
Status status_of_call(const grpc::Status& status, const std::string& node,
                      const std::string& kind = "node");
}  // namespace terrace
