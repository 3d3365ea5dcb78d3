#include "server/node/control/control_service.h"

#include <unistd.h>

#include "base/host_port.h"
#include "base/system/host.h"
#include "base/system/log.h"
#include "base/version.h"
#include "proto/cluster_messages.h"
#include "proto/control.grpc.pb.h"
#include "server/node/cluster/heartbeat_link.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/cluster/reported_faults.h"
#include "server/node/config/node_identity.h"
#include "server/node/control/call_service.h"
#include "server/node/control/event_service.h"
#include "server/node/control/namespace_retirer.h"
#include "server/node/control/node_problems.h"
#include "server/node/control/record_service.h"
#include "server/node/control/status_activity.h"
#include "server/node/control/status_counters.h"
#include "server/node/control/tier_service.h"
#include "server/service/grpc_caller.h"
#include "server/service/grpc_server.h"
#include "server/service/server_credentials.h"
#include "transport/rdma/rdma_transport.h"

namespace terrace {
namespace {

class ControlService final : public proto::Control::Service {
 public:
  ControlService(NodeContext* context, Router* router, ReportedFaults* reported,
                 const ControlServer::Facts& facts)
      : context_(context), router_(router), reported_(reported), facts_(facts), retirer_(context) {}

  grpc::Status OpenSession(grpc::ServerContext* call, const proto::OpenSessionRequest* request,
                           proto::OpenSessionReply* reply) override {
    return to_grpc(open_session(*call, *request, reply));
  }
  grpc::Status OpenNamespace(grpc::ServerContext*, const proto::OpenNamespaceRequest* request,
                             proto::OpenNamespaceReply* reply) override {
    return to_grpc(open_namespace(*request, reply));
  }
  grpc::Status OpenRdma(grpc::ServerContext*, const proto::OpenRdmaRequest* request,
                        proto::OpenRdmaReply* reply) override {
    return to_grpc(open_rdma(*request, reply));
  }
  grpc::Status GetClusterView(grpc::ServerContext* call,
                              const proto::GetClusterViewRequest* request,
                              proto::GetClusterViewReply* reply) override {
    return to_grpc(get_cluster_view(*call, *request, reply));
  }
  grpc::Status ReadEvents(grpc::ServerContext* call, const proto::ReadEventsRequest* request,
                          proto::ReadEventsReply* reply) override {
    return to_grpc(read_events(*context_, *call, *request, reply));
  }

 private:
  template <class Reply>
  void add_cluster_view(uint64_t client_epoch, Reply* reply) const {
    if (context_->cluster == nullptr) return;
    const std::shared_ptr<const ClusterView> view = context_->cluster->view();
    if (view != nullptr && view->epoch > client_epoch) {
      pack_cluster_view(*view, reply->mutable_cluster());
    }
  }

  Status get_cluster_view(const grpc::ServerContext& call,
                          const proto::GetClusterViewRequest& request,
                          proto::GetClusterViewReply* reply) {
    if (request.secret().empty()) {  // commands of administrators have a token, but no session
      std::string tenant;
      TERRACE_RETURN_IF_ERROR(authenticate(*context_, call, "", &tenant));
    } else {
      TERRACE_ASSIGN_OR_RETURN(const std::string tenant, tenant_of_session(request.secret()));
      TERRACE_RETURN_IF_ERROR(take_faults(tenant, request));
    }
    add_cluster_view(request.cluster_epoch(), reply);
    return ok_status();
  }

  Status take_faults(const std::string& tenant, const proto::GetClusterViewRequest& request) {
    std::vector<LinkFault> faults;
    for (const proto::LinkFault& message : request.faults()) {
      if (faults.size() == ReportedFaults::kFaultsOfTenantMax) break;
      if (auto fault = unpack_link_fault(message)) faults.push_back(*std::move(fault));
    }
    if (faults.empty()) return ok_status();
    const auto taken = on_loop(context_->loop, [this, tenant, faults] {
      for (const LinkFault& fault : faults) reported_->add(tenant, fault, context_->loop->now());
      return true;
    });
    return taken.status();
  }

  StatusOr<std::string> tenant_of_session(const std::string& secret) {
    auto tenant = on_loop(context_->loop, [this, secret] {
      const Session* session =
          router_->find_session(std::as_bytes(std::span(secret.data(), secret.size())));
      return session == nullptr ? std::string() : session->tenant();
    });
    if (tenant.ok() && tenant->empty()) {
      return error(StatusCode::kUnauthenticated, "unknown session: open one");
    }
    return tenant;
  }

  Status open_session(const grpc::ServerContext& call, const proto::OpenSessionRequest& request,
                      proto::OpenSessionReply* reply) {
    if (request.protocol_version() != kProtocolVersion) {
      return error(StatusCode::kFailedPrecondition,
                   "client speaks protocol " + std::to_string(request.protocol_version()) +
                       ", node " + std::to_string(kProtocolVersion) + ": upgrade the older one");
    }
    SessionCaller caller;
    if (!context_->config->dev) {
      TERRACE_ASSIGN_OR_RETURN(caller.token, token_of(*context_->credentials, call));
    }
    TERRACE_RETURN_IF_ERROR(authenticate(*context_, call, request.tenant(), &caller.tenant));
    caller.client = request.client().substr(0, 128);
    caller.host = host_of_peer(call.peer());
    caller.name = request.client_name().empty() ? caller.host : request.client_name();
    caller.is_on_own_host = !host_.empty() && request.host() == host_;
    auto opened = on_loop(context_->loop,
                          [router = router_, caller] { return router->open_session(caller); });
    if (!opened.ok()) return opened.status();
    TERRACE_ASSIGN_OR_RETURN(const Secret secret, *std::move(opened));
    reply->set_secret(secret.data(), secret.size());
    reply->set_data_port(facts_.data_port);
    reply->set_shm_socket(facts_.shm_socket);
    if (!facts_.shm_socket.empty()) {
      reply->set_shm_host(host_identity(facts_.shm_socket.front() == '@'));
      reply->set_shm_user(::geteuid());
    }
    reply->set_node_id(facts_.node_id);
    reply->set_version(kVersion);
    reply->set_boot_id(facts_.boot_id);
    reply->set_protocol_version(kProtocolVersion);
    reply->set_takes_prompts(true);
    reply->set_takes_prefetch(true);
    reply->set_takes_packed_fetch(true);
    reply->set_takes_data_on_demand(true);
    reply->set_rdma_paths_max(RdmaOptions().paths_max);
    reply->set_maps_save_ring(true);
    reply->set_takes_reports(true);
    reply->set_has_index(facts_.index != nullptr);
    reply->set_index_endpoint(named_index_endpoint(*context_->config));
    reply->set_joins(context_->cluster != nullptr);
    add_cluster_view(request.cluster_epoch(), reply);
    return ok_status();
  }

  Session* session_of(const proto::OpenRdmaRequest& request) {
    return router_->find_session(
        std::as_bytes(std::span(request.secret().data(), request.secret().size())));
  }

  Status open_rdma(const proto::OpenRdmaRequest& request, proto::OpenRdmaReply* reply) {
    if (context_->rdma == nullptr) {
      return error(StatusCode::kUnavailable, "node has no RDMA: see its option rdma");
    }
    const auto used = [] {
      return error(StatusCode::kUnauthenticated, "unknown or used session: open one");
    };
    // Once per session, because creating queue pairs occupies the loop, and resolving the route a
    // thread.
    auto taken = on_loop(context_->loop, [this, request] {
      Session* session = session_of(request);
      return session != nullptr && !session->was_connected() && session->claim_queue_pairs();
    });
    if (!taken.ok()) return taken.status();
    if (!*taken) return used();
    TERRACE_ASSIGN_OR_RETURN(const RdmaRoutes routes,
                             context_->rdma->pair_ports(request.endpoint()));
    auto accepted =
        on_loop(context_->loop, [this, request, used, routes]() -> StatusOr<std::string> {
          const Session* session = session_of(request);
          if (session == nullptr || session->was_connected()) return used();
          TERRACE_ASSIGN_OR_RETURN(
              const RdmaTransport::Offer offer,
              context_->rdma->accept(session->secret(), request.endpoint(), routes));
          return offer.endpoint;
        });
    if (!accepted.ok()) return accepted.status();
    TERRACE_ASSIGN_OR_RETURN(const std::string endpoint, *std::move(accepted));
    reply->set_endpoint(endpoint);
    return ok_status();
  }

  Status open_namespace(const proto::OpenNamespaceRequest& request,
                        proto::OpenNamespaceReply* reply) {
    // The tenant comes from the session, never from the request.
    TERRACE_ASSIGN_OR_RETURN(const std::string tenant, tenant_of_session(request.secret()));
    TERRACE_ASSIGN_OR_RETURN(const Fingerprint fingerprint,
                             parse_fingerprint(request.fingerprint()));
    bool created = false;
    const auto open = [&] {
      return context_->namespaces->open(tenant, request.name(), fingerprint, &created);
    };
    auto opened = open();
    // Other clients may take the room first.
    for (int tries = 0; tries < 3 && opened.status().code() == StatusCode::kResourceExhausted;
         ++tries) {
      TERRACE_RETURN_IF_ERROR(retirer_.make_room(tenant));
      opened = open();
    }
    TERRACE_ASSIGN_OR_RETURN(const std::shared_ptr<const Namespace> ns, std::move(opened));
    if (created) {
      log_info("event=namespace_created tenant=\"{}\" name=\"{}\" id={}", ns->tenant, ns->name,
               static_cast<uint32_t>(ns->id));
    }
    auto known = on_loop(context_->loop, [this, ns, secret = request.secret()] {
      Session* session =
          router_->find_session(std::as_bytes(std::span(secret.data(), secret.size())));
      introduce_namespace(*ns, *context_->namespaces, context_->store);
      if (session != nullptr) session->add_namespace(ns);
      return session != nullptr;
    });
    if (!known.ok()) return known.status();
    if (!*known) return error(StatusCode::kUnavailable, "session closed meanwhile");
    reply->set_namespace_id(static_cast<uint32_t>(ns->id));
    reply->set_created(created);
    return ok_status();
  }

  NodeContext* const context_;
  Router* const router_;
  ReportedFaults* const reported_;  // loop thread
  const ControlServer::Facts facts_;
  const std::string host_ = host_identity(false);
  NamespaceRetirer retirer_;
};

class AdminService final : public proto::Admin::Service {
 public:
  AdminService(NodeContext* context, Router* router, ReportedFaults* reported,
               const ControlServer::Facts& facts)
      : context_(context), router_(router), reported_(reported), facts_(facts) {}

  grpc::Status NodeStatus(grpc::ServerContext* call, const proto::NodeStatusRequest* request,
                          proto::NodeStatusReply* reply) override {
    std::string tenant;
    const Status authenticated = authenticate(*context_, *call, "", &tenant);
    if (!authenticated.ok()) return to_grpc(authenticated);
    std::optional<std::string> only_tenant;
    if (!is_administrator(*context_, *call)) only_tenant = tenant;
    auto answer = on_loop(context_->loop, [this, asked = *request, only_tenant] {
      proto::NodeStatusReply out = status();
      std::vector<LinkFault> own;
      if (asked.link_faults() && !only_tenant) own = context_->reports->link_faults();
      for (const std::string& problem : context_->problems->update(own)) out.add_problems(problem);
      for (const LinkFault& fault : own) pack_link_fault(fault, out.add_link_faults());
      if (asked.link_faults()) add_reported_faults(only_tenant, &out);
      add_settings(&out);
      if (asked.activity()) fill_activity(*context_, only_tenant, out.mutable_activity());
      return out;
    });
    if (!answer.ok()) return to_grpc(answer.status());
    *reply = *std::move(answer);
    return grpc::Status::OK;
  }
  grpc::Status ListNamespaces(grpc::ServerContext* call,
                              const proto::ListNamespacesRequest* request,
                              proto::ListNamespacesReply* reply) override {
    std::string tenant;
    const Status authenticated = authenticate(*context_, *call, request->tenant(), &tenant);
    if (!authenticated.ok()) return to_grpc(authenticated);
    const bool all = request->tenant().empty() && acts_for_any_tenant(*context_, *call);
    auto answer = on_loop(context_->loop, [this, tenant, all] { return list(tenant, all); });
    if (!answer.ok()) return to_grpc(answer.status());
    *reply = *std::move(answer);
    return grpc::Status::OK;
  }
  grpc::Status RecordRequests(grpc::ServerContext* call,
                              const proto::RecordRequestsRequest* request,
                              grpc::ServerWriter<proto::RecordedRequests>* writer) override {
    return to_grpc(record_requests(*context_, *call, *request, writer));
  }

 private:
  proto::NodeStatusReply status() const {
    proto::NodeStatusReply out;
    out.set_node_id(facts_.node_id);
    out.set_version(kVersion);
    out.set_boot_id(facts_.boot_id);
    out.set_uptime_ms(static_cast<uint64_t>(
        std::chrono::duration_cast<milliseconds>(context_->loop->now() - facts_.started).count()));
    for (Tier tier : {Tier::hbm, Tier::dram, Tier::nvme, Tier::shared}) {
      const ChunkStore::TierUse use = context_->store->tier_use(tier);
      if (use.capacity == 0) continue;
      proto::NodeStatusReply::TierStatus* t = out.add_tiers();
      t->set_tier(name_of(tier));
      t->set_capacity_bytes(use.capacity);
      t->set_used_bytes(use.used);
      t->set_objects(use.objects);
    }
    out.set_sessions(static_cast<uint32_t>(router_->sessions()));
    out.set_operations_in_flight(context_->counters->operations_in_flight.get());
    const StoreMetrics& m = context_->store->metrics();
    out.set_recovered_objects(m.recovered_objects.get());
    out.set_recovery_us(m.recovery_us.get());
    out.set_effective_config(to_toml(*context_->config));
    fill_counters(*context_, &out);
    return out;
  }

  void add_reported_faults(const std::optional<std::string>& tenant,
                           proto::NodeStatusReply* out) const {
    for (const LinkFault& fault : reported_->list(tenant, context_->loop->now())) {
      pack_link_fault(fault, out->add_link_faults());
    }
  }

  /// After NodeProblems::update(), which computes the digests.
  void add_settings(proto::NodeStatusReply* out) const {
    for (size_t i = 0; i < kSettingNames.size(); ++i) {
      const uint64_t digest = context_->counters->health.settings[i].get();
      if (digest != 0) (*out->mutable_settings())[kSettingNames[i]] = digest;
    }
  }

  proto::ListNamespacesReply list(const std::string& tenant, bool all) const {
    proto::ListNamespacesReply out;
    for (const auto& ns : context_->namespaces->all()) {
      if (!all && ns->tenant != tenant) continue;
      proto::ListNamespacesReply::Namespace* n = out.add_namespaces();
      const NamespaceUsage usage = context_->store->usage(ns->id);
      n->set_id(static_cast<uint32_t>(ns->id));
      n->set_tenant(ns->tenant);
      n->set_name(ns->name);
      n->set_model_id(ns->fingerprint.model_id);
      n->set_objects(usage.objects);
      n->set_bytes(usage.bytes);
      n->set_bytes_max(context_->config->store.namespace_bytes_max);
      n->set_pinned_bytes(usage.pins_bytes);
      if (usage.last_use) {
        n->set_idle_ms(
            static_cast<uint64_t>((context_->loop->now() - *usage.last_use) / milliseconds(1)));
      }
      n->set_fingerprint(canonical_bytes(ns->fingerprint));
    }
    return out;
  }

  NodeContext* const context_;
  Router* const router_;
  ReportedFaults* const reported_;  // loop thread
  const ControlServer::Facts facts_;
};
}  // namespace

class ControlServer::Core {
 public:
  Core(NodeContext* context, Router* router, const Facts& facts)
      : control_(context, router, &reported_, facts),
        admin_(context, router, &reported_, facts),
        tiers_(make_tier_service(context, facts.node_id)) {}
  Status listen(const NodeContext& context, const Facts& facts) {
    const NodeConfig& config = *context.config;
    std::vector<grpc::Service*> services = {&control_, &admin_, tiers_.get()};
    if (facts.controller != nullptr) services.push_back(facts.controller);
    if (facts.index != nullptr) services.push_back(facts.index);
    TERRACE_ASSIGN_OR_RETURN(server_,
                             GrpcServer::start(
                                 {"control-port", config.control_port}, config.listen_host,
                                 [credentials = context.credentials] { return credentials->tls(); },
                                 !config.tls_client_ca.empty(), services));
    return ok_status();
  }
  uint16_t port() const { return server_->port(); }

 private:
  ReportedFaults reported_;
  ControlService control_;
  AdminService admin_;
  std::unique_ptr<grpc::Service> tiers_;
  std::unique_ptr<GrpcServer> server_;
};

StatusOr<std::unique_ptr<ControlServer>> ControlServer::start(NodeContext* context, Router* router,
                                                              const Facts& facts) {
  auto core = std::make_unique<Core>(context, router, facts);
  TERRACE_RETURN_IF_ERROR(core->listen(*context, facts));
  return std::unique_ptr<ControlServer>(new ControlServer(std::move(core)));
}
ControlServer::ControlServer(std::unique_ptr<Core> core) : core_(std::move(core)) {}
ControlServer::~ControlServer() = default;
uint16_t ControlServer::port() const {
  return core_->port();
}
}  // namespace terrace
