// Calls from one server program to another: channels and deadlines.
#pragma once
#include <grpcpp/grpcpp.h>

#include <memory>
#include <string>

#include "base/clock.h"
#include "base/status.h"
#include "base/system/last_good.h"
#include "server/service/grpc_status.h"
#include "transport/tls/tls_credentials.h"

namespace terrace {

/// A channel to `server`, which is HOST:PORT. It ignores http_proxy, and connects with the first
/// call. With TLS if `tls` names a CA; its files are read now. If they cannot be used, the channel
/// gets the credentials in `kept`, unless that is null or has none. Errors as
/// TlsCredentials::load().
StatusOr<std::shared_ptr<grpc::Channel>> open_server_channel(
    const std::string& server, const TlsFiles& tls,
    LastGood<TlsCredentials::Shared>* kept = nullptr);
/// Ends the call after `timeout`.
void limit_call(grpc::ClientContext* call, Nanos timeout);
}  // namespace terrace
