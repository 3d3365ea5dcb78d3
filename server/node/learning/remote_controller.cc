// Calls the controllers of the option `controller`, of which one leads.
#include <algorithm>
#include <mutex>
#include <vector>

#include "base/system/last_good.h"
#include "base/system/token_file.h"
#include "proto/controller.grpc.pb.h"
#include "server/node/config/config.h"
#include "server/node/learning/fleet_controller.h"
#include "server/service/grpc_client.h"
#include "server/service/option.h"

namespace terrace {
namespace {
constexpr Nanos kCallTimeout = seconds(40);  // longer than a controller needs to refuse

/// The cause and the option, in place of gRPC's words for a failed connection.
std::string cause_of(const Status& failed, const TlsFiles& tls) {
  const auto says = [&failed](const char* part) {
    return failed.message().find(part) != std::string::npos;
  };
  if (failed.code() == StatusCode::kUnimplemented)
    return "it is no controller: check the option controller";
  if (says("Connection refused")) return "nothing listens there: is the controller running?";
  if (says("DNS resolution failed")) return "its name cannot be looked up";
  if (says("wrong version number")) return "it does not use TLS: leave out controller_ca";
  if (says("not in peer certificate") || says("ostname Verification")) {
    return "its certificate is for another name: use that name in the option controller";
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

class RemoteController final : public FleetController {
 public:
  explicit RemoteController(const NodeConfig& config)
      : endpoints_(split_list(config.controller)),
        token_file_(config.controller_token_file),
        tls_{config.tls_certificate, config.tls_key, config.controller_ca} {}

  /// Asks the controller that answered last. If it does not lead, asks the one that it names. If
  /// that does not answer, asks all others.
  Status exchange(const proto::ExchangeRequest& request, proto::ExchangeReply* reply) override {
    std::vector<std::string> asked;
    Status result = error(StatusCode::kUnavailable, "the option controller names none");
    if (current_.empty() && !endpoints_.empty()) current_ = endpoints_.front();
    for (std::string next = current_; !next.empty();) {
      asked.push_back(next);
      reply->Clear();
      result = call(next, request, reply);
      if (result.ok() && reply->leader().empty()) return result;
      const bool answered = result.ok();
      if (answered) {
        result = error(StatusCode::kUnavailable,
                       next + " follows " + reply->leader() + ", which does not answer");
      } else if (result.code() != StatusCode::kUnavailable &&
                 result.code() != StatusCode::kDeadlineExceeded) {
        return result;
      }
      next = answered && is_new(asked, reply->leader()) ? reply->leader() : first_new(asked);
    }
    current_.clear();
    return result;
  }

  void stop() override {
    const std::lock_guard lock(mutex_);
    stopping_ = true;
    if (running_ != nullptr) running_->TryCancel();
  }

 private:
  static bool is_new(const std::vector<std::string>& asked, const std::string& endpoint) {
    return std::find(asked.begin(), asked.end(), endpoint) == asked.end();
  }
  std::string first_new(const std::vector<std::string>& asked) const {
    for (const std::string& endpoint : endpoints_) {
      if (is_new(asked, endpoint)) return endpoint;
    }
    return {};
  }

  Status call(const std::string& endpoint, const proto::ExchangeRequest& request,
              proto::ExchangeReply* reply) {
    if (channel_ == nullptr || endpoint != current_) {
      TERRACE_ASSIGN_OR_RETURN(channel_, open_server_channel(endpoint, tls_, &credentials_));
      current_ = endpoint;
    }
    grpc::ClientContext context;
    limit_call(&context, kCallTimeout);
    if (!token_file_.empty()) {
      TERRACE_ASSIGN_OR_RETURN(const std::string token,
                               token_.update(read_token_file(token_file_)));
      context.AddMetadata("authorization", "Bearer " + token);
    }
    if (!begin(&context)) return error(StatusCode::kCancelled, "the node stops");
    Status result =
        from_grpc(proto::Controller::NewStub(channel_)->Exchange(&context, request, reply));
    (void)begin(nullptr);
    if (result.ok()) return result;
    channel_.reset();  // the next call reads the certificates again
    return error(result.code(), "controller " + endpoint + ": " + cause_of(result, tls_));
  }
  /// Lets stop() end this call. False: stop() was called.
  bool begin(grpc::ClientContext* context) {
    const std::lock_guard lock(mutex_);
    running_ = context;
    return !stopping_;
  }

  const std::vector<std::string> endpoints_;
  const std::string token_file_;
  LastGood<std::string> token_;
  const TlsFiles tls_;
  LastGood<TlsCredentials::Shared> credentials_;
  std::string current_;  // that answered last
  std::shared_ptr<grpc::Channel> channel_;
  std::mutex mutex_;
  grpc::ClientContext* running_ = nullptr;  // guarded by mutex_
  bool stopping_ = false;                   // guarded by mutex_
};
}  // namespace

std::unique_ptr<FleetController> make_remote_controller(const NodeConfig& config) {
  return std::make_unique<RemoteController>(config);
}
}  // namespace terrace
