#include "client/session/grpc_channel.h"

#include "base/host_port.h"
#include "base/hosts/hosts_file.h"
#include "client/session/fork_check.h"

namespace terrace {
namespace {

constexpr int kAnswerBytesMax = 256 << 20;
constexpr int kKeepaliveMs = 10'000;
constexpr int kKeepaliveTimeoutMs = 5'000;

constexpr char kNotGrpc[] =
    "is this the control port? If it is, the node uses TLS: name a CA file (--tls-ca, "
    "TERRACE_TLS_CA_FILE), and a client certificate if the node asks for one";

/// A part of gRPC's message, and what it means. The first match counts.
struct Meaning {
  const char* part;
  const char* text;
};
constexpr Meaning kMeanings[] = {
    {"Connection refused", "nothing listens there: is the node running, and is this its address?"},
    {"DNS resolution failed", "its name cannot be looked up"},
    {"keepalive watchdog", "it stopped answering: its process hangs, or the network is broken"},
    {"certificate verify failed",
     "its certificate has expired, or none of the CAs in the CA file has signed it"},
    {"not in peer certificate",
     "its certificate is for another name: use that name for the node, or give it as TLS name"},
    {"ostname Verification",
     "its certificate is for another name: use that name for the node, or give it as TLS name"},
    {"wrong version number",
     "it does not use TLS: leave out the CA file (--tls-ca, TERRACE_TLS_CA_FILE), or give the "
     "node a certificate"},
    // What the data port, the metrics port and a node with TLS do with gRPC's first bytes.
    {"Socket closed", kNotGrpc},
    {"Connection reset", kNotGrpc},
    {"Failed parsing HTTP/2", kNotGrpc},
    {"http1.x server", kNotGrpc},
};
}  // namespace

StatusOr<std::shared_ptr<grpc::Channel>> open_channel(const std::string& endpoint,
                                                      const TlsPeer& tls) {
  TERRACE_RETURN_IF_ERROR(check_grpc_not_inherited());
  TERRACE_ASSIGN_OR_RETURN(const HostPort parts, split_host_port(endpoint, kDefaultControlPort));
  grpc::ChannelArguments arguments;
  // Otherwise the reconnect backoff of an earlier channel delays this one.
  arguments.SetInt(GRPC_ARG_USE_LOCAL_SUBCHANNEL_POOL, 1);
  arguments.SetInt(GRPC_ARG_ENABLE_HTTP_PROXY, 0);
  arguments.SetMaxReceiveMessageSize(kAnswerBytesMax);
  arguments.SetInt(GRPC_ARG_KEEPALIVE_TIME_MS, kKeepaliveMs);
  arguments.SetInt(GRPC_ARG_KEEPALIVE_TIMEOUT_MS, kKeepaliveTimeoutMs);
  arguments.SetInt(GRPC_ARG_HTTP2_MAX_PINGS_WITHOUT_DATA, 0);  // no limit
  const std::string listed = listed_grpc_target(parts.host, parts.port);
  std::shared_ptr<grpc::ChannelCredentials> credentials = grpc::InsecureChannelCredentials();
  if (tls.credentials != nullptr) {
    const TlsFiles& pem = tls.credentials->pem();
    credentials = grpc::SslCredentials({pem.ca, pem.key, pem.certificate});
    if (tls.name != parts.host || !listed.empty()) arguments.SetSslTargetNameOverride(tls.name);
  }
  return grpc::CreateCustomChannel(listed.empty() ? join_host_port(parts.host, parts.port) : listed,
                                   credentials, arguments);
}

Status status_of_call(const grpc::Status& status, const std::string& node,
                      const std::string& kind) {
  if (status.ok()) return ok_status();
  const StatusCode code = status_code_of(static_cast<int32_t>(status.error_code()));
  std::string message = status.error_message();
  const bool connected = message.find("failed to connect") == std::string::npos;
  if (connected && (message == "Socket closed" || message.find("reset") != std::string::npos)) {
    message = "the connection broke: the node ended, or the network failed";
  } else if (code == StatusCode::kUnavailable) {
    for (const Meaning& meaning : kMeanings) {
      if (message.find(meaning.part) == std::string::npos) continue;
      message = meaning.text;
      break;
    }
  } else if (code == StatusCode::kDeadlineExceeded && message == "Deadline Exceeded") {
    message = "it did not answer in time";
  } else if (code == StatusCode::kUnimplemented && message.empty()) {
    message = "it does not know this call: it is a controller, another program or an older release";
  }
  return error(code, kind + " " + node + ": " + message);
}
}  // namespace terrace
