#include "server/service/grpc_server.h"

#include <grpc/support/time.h>

#include "base/host_port.h"
#include "server/service/grpc_tls.h"

namespace terrace {
namespace {
constexpr int kMessageBytesMax = 4 << 20;
constexpr int kClosingMs = 1'000;
// The connections of a host that has vanished end after the sum of these.
constexpr int kServerPingMs = 30'000;
constexpr int kServerPingTimeoutMs = 20'000;
}  // namespace

StatusOr<std::unique_ptr<GrpcServer>> GrpcServer::start(
    const ServerPort& port, const std::string& listen_host, const Certificate& certificate,
    bool client_certificates, const std::vector<grpc::Service*>& services) {
  TERRACE_ASSIGN_OR_RETURN(const std::string host, listen_address(listen_host));
  // gRPC does not say why it cannot listen.
  TERRACE_RETURN_IF_ERROR(open_port(port.option, host, port.number).status());
  const std::string address = join_host_port(host, port.number);
  std::unique_ptr<GrpcServer> made(new GrpcServer);
  made->security_ = certificate() == nullptr ? grpc::InsecureServerCredentials()
                                             : grpc_tls(certificate, client_certificates);
  grpc::ServerBuilder builder;
  int bound = 0;
  builder.AddListeningPort(address, made->security_, &bound);
  for (grpc::Service* const service : services) builder.RegisterService(service);
  builder.SetMaxReceiveMessageSize(kMessageBytesMax);
  builder.SetSyncServerOption(grpc::ServerBuilder::MAX_POLLERS, 2);
  // Otherwise a second program could share the port unnoticed.
  builder.AddChannelArgument(GRPC_ARG_ALLOW_REUSEPORT, 0);
  // Clients send pings to notice a silent server (client/session/grpc_channel.h).
  builder.AddChannelArgument(GRPC_ARG_HTTP2_MIN_RECV_PING_INTERVAL_WITHOUT_DATA_MS, 5'000);
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_TIME_MS, kServerPingMs);
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_TIMEOUT_MS, kServerPingTimeoutMs);
  builder.AddChannelArgument(GRPC_ARG_KEEPALIVE_PERMIT_WITHOUT_CALLS, 1);
  builder.AddChannelArgument(GRPC_ARG_HTTP2_MAX_PINGS_WITHOUT_DATA, 0);  // no limit
  made->server_ = builder.BuildAndStart();
  if (!made->server_ || bound == 0) {
    return error(StatusCode::kUnavailable, "cannot listen on " + address);
  }
  made->port_ = static_cast<uint16_t>(bound);
  return made;
}

GrpcServer::~GrpcServer() {
  if (!server_) return;
  server_->Shutdown(
      gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC), gpr_time_from_millis(kClosingMs, GPR_TIMESPAN)));
}
}  // namespace terrace
