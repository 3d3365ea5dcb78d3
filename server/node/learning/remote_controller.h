// Calls the controllers of a fleet, of which one leads.
#pragma once
#include <map>
#include <memory>
#include <mutex>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/system/last_good.h"
#include "server/node/learning/fleet_controller.h"
#include "transport/tls/tls_credentials.h"

namespace grpc {
class Channel;
class ClientContext;
}  // namespace grpc

namespace terrace {
namespace proto {
class HeartbeatReply;
class HeartbeatRequest;
class PurgeProposal;
class PurgeProposalReply;
class SyncPurgesReply;
class SyncPurgesRequest;
class SyncTenantsReply;
class SyncTenantsRequest;
}  // namespace proto

class RemoteController final : public FleetController {
 public:
  /// `config` names the token and the certificates. `endpoints`: HOST:PORT.
  RemoteController(const NodeConfig& config, std::vector<std::string> endpoints);
  Status exchange(const proto::ExchangeRequest& request, proto::ExchangeReply* reply) override;
  /// Thread and errors as exchange(). It waits for each controller at most 1 s.
  Status heartbeat(const proto::HeartbeatRequest& request, proto::HeartbeatReply* reply);
  Status sync_tenants(const proto::SyncTenantsRequest& request, proto::SyncTenantsReply* reply);
  /// The same, with a wait of `timeout`.
  Status sync_purges(const proto::SyncPurgesRequest& request, Nanos timeout,
                     proto::SyncPurgesReply* reply);
  Status propose_purges(const proto::PurgeProposal& request, Nanos timeout,
                        proto::PurgeProposalReply* reply);
  /// The controller that answered last. Empty: none has.
  const std::string& leader() const { return current_; }
  /// The next call asks this controller first.
  void expect_leader(std::string endpoint) { current_ = std::move(endpoint); }
  void stop() override;

 private:
  template <class Method, class Request, class Reply>
  Status ask_leader(Method method, Nanos timeout, const Request& request, Reply* reply);
  template <class Call>
  Status call(const std::string& endpoint, Nanos timeout, const Call& start);
  std::string first_new(const std::vector<std::string>& asked) const;
  /// Lets stop() end this call. False: stop() was called.
  bool begin(grpc::ClientContext* context);

  const std::vector<std::string> endpoints_;
  const std::string option_;  // that names them, for messages
  const std::string token_file_;
  LastGood<std::string> token_;
  const TlsFiles tls_;
  LastGood<TlsCredentials::Shared> credentials_;
  std::string current_;  // that answered last
  struct OpenChannel {
    std::shared_ptr<grpc::Channel> channel;
    Nanos opened_at{0};
  };
  const SystemClock clock_;
  std::map<std::string, OpenChannel> channels_;  // by endpoint
  std::mutex mutex_;
  grpc::ClientContext* running_ = nullptr;  // guarded by mutex_
  bool stopping_ = false;                   // guarded by mutex_
};
}  // namespace terrace
