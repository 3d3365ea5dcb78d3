#include "server/node/learning/remote_controller.h"

#include <algorithm>
#include <utility>

#include "base/system/token_file.h"
#include "proto/controller.grpc.pb.h"
#include "server/node/config/config.h"
#include "server/service/grpc_client.h"
#include "server/service/option.h"

namespace terrace {
namespace {
constexpr Nanos kCallTimeout = seconds(40);      // longer than a controller needs to refuse
constexpr Nanos kHeartbeatTimeout = seconds(1);  // shorter than a node may be silent
/// A new channel outlasts the calls that time out for so long, because a slow name server or link
/// may need longer for one connection than a call has.
constexpr Nanos kConnectPatience = seconds(15);

/// The cause and the option, in place of gRPC's words for a failed connection.
std::string cause_of(const Status& failed, const TlsFiles& tls, const std::string& option) {
  const auto says = [&failed](const char* part) {
    return failed.message().find(part) != std::string::npos;
  };
  if (failed.code() == StatusCode::kUnimplemented)
    return "it is no controller, or one of an older release: check the option " + option;
  if (says("Deadline Exceeded")) return "it does not answer in time";
  if (says("Connection refused")) return "nothing listens there: is the controller running?";
  if (says("DNS resolution failed")) return "its name cannot be looked up";
  if (says("wrong version number")) return "it does not use TLS: leave out controller_ca";
  if (says("not in peer certificate") || says("ostname Verification")) {
    return "its certificate is for another name: use that name in the option " + option;
  }
  if (says("certificate verify failed")) {
    return "its certificate has expired, or no CA in controller_ca has signed it";
  }
  if (!says("Socket closed") && !says("Connection reset") && !says("Broken pipe"))
    return failed.message();
  return tls.ca.empty() ? "it closed the connection: if it uses TLS, set controller_ca"
                        : "it closed the connection: if it has tls_client_ca, the node needs a "
                          "tls_certificate from that CA";
}

bool is_new_endpoint(const std::vector<std::string>& asked, const std::string& endpoint) {
  return std::find(asked.begin(), asked.end(), endpoint) == asked.end();
}
}  // namespace

RemoteController::RemoteController(const NodeConfig& config, std::vector<std::string> endpoints)
    : endpoints_(std::move(endpoints)),
      option_(endpoints_ == split_list(config.controller) ? "controller" : "join"),
      token_file_(config.controller_token_file),
      tls_{config.tls_certificate, config.tls_key, config.controller_ca} {}

template <class Call>
Status RemoteController::call(const std::string& endpoint, Nanos timeout, const Call& start) {
  OpenChannel& open = channels_[endpoint];
  if (open.channel == nullptr) {
    TERRACE_ASSIGN_OR_RETURN(open.channel, open_server_channel(endpoint, tls_, &credentials_));
    open.opened_at = clock_.now();
  }
  current_ = endpoint;
  grpc::ClientContext context;
  limit_call(&context, timeout);
  if (!token_file_.empty()) {
    TERRACE_ASSIGN_OR_RETURN(const std::string token, token_.update(read_token_file(token_file_)));
    context.AddMetadata("authorization", "Bearer " + token);
  }
  Status result = begin(&context)
                      ? from_grpc(start(proto::Controller::NewStub(open.channel).get(), &context))
                      : error(StatusCode::kCancelled, "the node stops");
  (void)begin(nullptr);
  if (result.ok()) return result;
  const bool may_connect = result.code() == StatusCode::kDeadlineExceeded &&
                           clock_.now() - open.opened_at < kConnectPatience;
  if (!may_connect) channels_.erase(endpoint);  // the next call reads the certificates again
  return error(result.code(), "controller " + endpoint + ": " + cause_of(result, tls_, option_));
}

/// Asks the controller that answered last. If it does not lead, asks the one that it names. If that
/// does not answer, asks all others.
template <class Method, class Request, class Reply>
Status RemoteController::ask_leader(Method method, Nanos timeout, const Request& request,
                                    Reply* reply) {
  std::vector<std::string> asked;
  Status result = error(StatusCode::kUnavailable, "the option " + option_ + " names none");
  if (current_.empty() && !endpoints_.empty()) current_ = endpoints_.front();
  for (std::string next = current_; !next.empty();) {
    asked.push_back(next);
    reply->Clear();
    result = call(next, timeout, [&](proto::Controller::Stub* stub, grpc::ClientContext* context) {
      return (stub->*method)(context, request, reply);
    });
    if (result.ok() && reply->leader().empty()) {
      std::erase_if(channels_, [this](const auto& each) { return each.first != current_; });
      return result;
    }
    const bool answered = result.ok();
    if (answered) {
      result = error(StatusCode::kUnavailable,
                     next + " follows " + reply->leader() + ", which does not answer");
    } else if (result.code() != StatusCode::kUnavailable &&
               result.code() != StatusCode::kDeadlineExceeded) {
      return result;
    }
    next = answered && is_new_endpoint(asked, reply->leader()) ? reply->leader() : first_new(asked);
  }
  current_.clear();
  return result;
}

Status RemoteController::exchange(const proto::ExchangeRequest& request,
                                  proto::ExchangeReply* reply) {
  return ask_leader(&proto::Controller::Stub::Exchange, kCallTimeout, request, reply);
}

Status RemoteController::heartbeat(const proto::HeartbeatRequest& request,
                                   proto::HeartbeatReply* reply) {
  return ask_leader(&proto::Controller::Stub::Heartbeat, kHeartbeatTimeout, request, reply);
}

Status RemoteController::sync_tenants(const proto::SyncTenantsRequest& request,
                                      proto::SyncTenantsReply* reply) {
  return ask_leader(&proto::Controller::Stub::SyncTenants, kHeartbeatTimeout, request, reply);
}

Status RemoteController::sync_purges(const proto::SyncPurgesRequest& request, Nanos timeout,
                                     proto::SyncPurgesReply* reply) {
  return ask_leader(&proto::Controller::Stub::SyncPurges, timeout, request, reply);
}

Status RemoteController::propose_purges(const proto::PurgeProposal& request, Nanos timeout,
                                        proto::PurgeProposalReply* reply) {
  return ask_leader(&proto::Controller::Stub::ProposePurges, timeout, request, reply);
}

void RemoteController::stop() {
  const std::lock_guard lock(mutex_);
  stopping_ = true;
  if (running_ != nullptr) running_->TryCancel();
}

std::string RemoteController::first_new(const std::vector<std::string>& asked) const {
  for (const std::string& endpoint : endpoints_) {
    if (is_new_endpoint(asked, endpoint)) return endpoint;
  }
  return {};
}

bool RemoteController::begin(grpc::ClientContext* context) {
  const std::lock_guard lock(mutex_);
  running_ = context;
  return !stopping_;
}
}  // namespace terrace
