#include "server/service/grpc_client.h"

#include <grpc/support/time.h>

#include "base/host_port.h"
#include "base/hosts/hosts_file.h"

namespace terrace {
namespace {
constexpr int kReconnectMsMax = 2'000;  // the default is two minutes
}

StatusOr<std::shared_ptr<grpc::Channel>> open_server_channel(
    const std::string& server, const TlsFiles& tls, LastGood<TlsCredentials::Shared>* kept) {
  grpc::ChannelArguments arguments;
  // Otherwise the reconnect backoff of an earlier channel delays this one.
  arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  arguments.SetInt(GRPC_ARG_MAX_RECONNECT_BACKOFF_MS, kReconnectMsMax);
  std::shared_ptr<grpc::ChannelCredentials> credentials = grpc::InsecureChannelCredentials();
  if (!tls.ca.empty()) {
    const auto fresh = TlsCredentials::load(tls, TlsCredentials::Side::client);
    TERRACE_ASSIGN_OR_RETURN(const auto read, kept == nullptr ? fresh : kept->update(fresh));
    credentials = grpc::SslCredentials({read->pem().ca, read->pem().key, read->pem().certificate});
  }
  const StatusOr<HostPort> parts = split_host_port(server, 0);
  const std::string listed = parts.ok() ? listed_grpc_target(parts->host, parts->port) : "";
  if (listed.empty()) return grpc::CreateCustomChannel(server, credentials, arguments);
  arguments.SetString(GRPC_ARG_DEFAULT_AUTHORITY, server);
  if (!tls.ca.empty()) arguments.SetSslTargetNameOverride(parts->host);
  return grpc::CreateCustomChannel(listed, credentials, arguments);
}

void limit_call(grpc::ClientContext* call, Nanos timeout) {
  call->set_deadline(gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC),
                                  gpr_time_from_nanos(timeout.count(), GPR_TIMESPAN)));
}
}  // namespace terrace
