#include "server/controller/exchange/controller_service.h"

#include <grpcpp/grpcpp.h>

#include <mutex>
#include <utility>

#include "base/text/printable.h"
#include "base/version.h"
#include "proto/controller.grpc.pb.h"
#include "server/controller/parameters/parameter_message.h"
#include "server/service/grpc_status.h"

namespace terrace {
namespace {
constexpr size_t kNameBytesMax = 128;

NodeReport report_of(const proto::ExchangeRequest& request) {
  NodeReport report;
  report.node = printable(request.node_id().substr(0, kNameBytesMax));
  report.began_with = from_message(request.began_with());
  report.changes = from_message(request.changes());
  if (request.has_beginning()) report.beginning = from_message(request.beginning());
  return report;
}

/// What the controller inside a node lacks.
class LateRegistry {
 public:
  LateRegistry(StateStore* store, const Clock* clock) : store_(store), clock_(clock) {}
  MemberRegistry* get() {
    std::call_once(made_, [this] {
      MembershipOptions options;
      options.first_view_after = Nanos(0);
      members_ = std::make_unique<MemberRegistry>(store_, clock_, options);
    });
    return members_.get();
  }
  ControllerCallCounts* calls() { return &calls_; }

 private:
  StateStore* const store_;
  const Clock* const clock_;
  ControllerCallCounts calls_;
  std::once_flag made_;
  std::unique_ptr<MemberRegistry> members_;
};

class ControllerService final : public proto::Controller::Service {
 public:
  using Members = std::function<MemberRegistry*()>;
  ControllerService(ParameterExchange* exchange, Members members, ControllerCallCounts* calls,
                    const StateStore* store, const Clock* clock, Authorize authorize,
                    CertificateEnd certificate_end = {})
      : exchange_(exchange),
        members_(std::move(members)),
        calls_(calls),
        store_(store),
        clock_(clock),
        started_(clock->now()),
        authorize_(std::move(authorize)),
        certificate_end_(std::move(certificate_end)) {}

  grpc::Status Exchange(grpc::ServerContext* call, const proto::ExchangeRequest* request,
                        proto::ExchangeReply* reply) override {
    const Status allowed = admit(*call, &calls_->exchange);
    return to_grpc(allowed.ok() ? answer_exchange(*request, exchange_, reply) : allowed);
  }

  grpc::Status ControllerStatus(grpc::ServerContext* call, const proto::ControllerStatusRequest*,
                                proto::ControllerStatusReply* reply) override {
    const Status allowed = admit(*call, &calls_->controller_status);
    if (allowed.ok()) fill_status(reply);
    return to_grpc(allowed);
  }

  grpc::Status Heartbeat(grpc::ServerContext* call, const proto::HeartbeatRequest* request,
                         proto::HeartbeatReply* reply) override {
    const Status allowed = admit(*call, &calls_->heartbeat);
    return to_grpc(allowed.ok() ? members_()->heartbeat(*request, reply) : allowed);
  }

  grpc::Status ClusterStatus(grpc::ServerContext* call, const proto::ClusterStatusRequest*,
                             proto::ClusterStatusReply* reply) override {
    const Status allowed = admit(*call, &calls_->cluster_status);
    if (certificate_end_) reply->set_certificate_end_s(certificate_end_());
    return to_grpc(allowed.ok() ? members_()->status(reply) : allowed);
  }

  grpc::Status SetNodeState(grpc::ServerContext* call, const proto::SetNodeStateRequest* request,
                            proto::ClusterStatusReply* reply) override {
    const Status allowed = admit(*call, &calls_->set_node_state);
    return to_grpc(allowed.ok() ? members_()->set_state(*request, reply) : allowed);
  }

  grpc::Status SyncPurges(grpc::ServerContext* call, const proto::SyncPurgesRequest* request,
                          proto::SyncPurgesReply* reply) override {
    const Status allowed = admit(*call, &calls_->sync_purges);
    return to_grpc(allowed.ok() ? members_()->sync_purges(*request, reply) : allowed);
  }

  grpc::Status ProposePurges(grpc::ServerContext* call, const proto::PurgeProposal* request,
                             proto::PurgeProposalReply* reply) override {
    const Status allowed = admit(*call, &calls_->sync_purges);
    return to_grpc(allowed.ok() ? members_()->propose_purges(*request, reply) : allowed);
  }

  grpc::Status SyncTenants(grpc::ServerContext* call, const proto::SyncTenantsRequest* request,
                           proto::SyncTenantsReply* reply) override {
    const Status allowed = admit(*call, &calls_->sync_tenants);
    return to_grpc(allowed.ok() ? members_()->sync_tenants(*request, reply) : allowed);
  }

 private:
  Status admit(const grpc::ServerContext& call, std::atomic<uint64_t>* count) const {
    count->fetch_add(1, std::memory_order_relaxed);
    return authorize_(token_of(call));
  }
  static std::string token_of(const grpc::ServerContext& call) {
    constexpr std::string_view kPrefix = "Bearer ";
    const auto header = call.client_metadata().find("authorization");
    if (header == call.client_metadata().end()) return {};
    const std::string_view text(header->second.data(), header->second.size());
    return std::string(text.starts_with(kPrefix) ? text.substr(kPrefix.size()) : "");
  }
  static uint64_t ms_of(Nanos time) {
    return static_cast<uint64_t>(std::chrono::duration_cast<milliseconds>(time).count());
  }

  void fill_status(proto::ControllerStatusReply* reply) const {
    const ParameterExchange::Overview now = exchange_->overview();
    reply->set_version(kVersion);
    reply->set_store(store_->name());
    reply->set_leads(now.leads);
    reply->set_leader(store_->leader());
    if (now.newest != nullptr) *reply->mutable_parameters() = to_message(now.newest->version);
    reply->set_uptime_ms(ms_of(clock_->now() - started_));
    for (const auto& [name, record] : now.nodes) {
      proto::ControllerStatusReply::Node* const node = reply->add_nodes();
      node->set_node_id(name);
      node->set_seen_ms_ago(ms_of(clock_->now() - record.seen));
      *node->mutable_parameters() = to_message(record.version);
      node->set_merged(record.merged);
      node->set_clipped(record.clipped);
      node->set_refused(record.refused);
      node->set_refusal(record.refusal);
    }
  }

  ParameterExchange* const exchange_;
  const Members members_;
  ControllerCallCounts* const calls_;
  const StateStore* const store_;
  const Clock* const clock_;
  const Nanos started_;
  const Authorize authorize_;
  const CertificateEnd certificate_end_;  // empty inside a node, which reports its own
};
}  // namespace

Status answer_exchange(const proto::ExchangeRequest& request, ParameterExchange* exchange,
                       proto::ExchangeReply* reply) {
  if (request.format() != kParametersFormat) {
    return error(StatusCode::kFailedPrecondition,
                 "the node's parameters have format " + std::to_string(request.format()) +
                     ", the controller's " + std::to_string(kParametersFormat) +
                     ": upgrade the older one");
  }
  NodeReport report = report_of(request);
  const ParameterVersion began_with = report.began_with;
  const std::string node = report.node;
  TERRACE_ASSIGN_OR_RETURN(const ParameterExchange::Answer answer,
                           exchange->exchange(std::move(report), kExchangeTimeout));
  reply->set_format(kParametersFormat);
  reply->set_beginning_wanted(answer.beginning_wanted);
  reply->set_leader(answer.leader);
  if (answer.newest == nullptr) return ok_status();
  reply->set_learned_lead(exchange->pool_lead(node, request.learned_lead()));
  *reply->mutable_version() = to_message(answer.newest->version);
  if (answer.newest->version != began_with && answer.newest->version.number > 0) {
    *reply->mutable_values() = to_message(answer.newest->values);
  }
  return ok_status();
}

std::unique_ptr<grpc::Service> make_controller_service(ParameterExchange* exchange,
                                                       MemberRegistry* members,
                                                       ControllerCallCounts* calls,
                                                       const StateStore* store, const Clock* clock,
                                                       Authorize authorize,
                                                       CertificateEnd certificate_end) {
  return std::make_unique<ControllerService>(
      exchange, [members] { return members; }, calls, store, clock, std::move(authorize),
      std::move(certificate_end));
}

std::unique_ptr<grpc::Service> make_controller_service(ParameterExchange* exchange,
                                                       StateStore* store, const Clock* clock,
                                                       Authorize authorize) {
  const auto late = std::make_shared<LateRegistry>(store, clock);
  return std::make_unique<ControllerService>(
      exchange, [late] { return late->get(); }, late->calls(), store, clock, std::move(authorize));
}
}  // namespace terrace
