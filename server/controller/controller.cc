#include "server/controller/controller.h"

#include <utility>

#include "base/host_port.h"
#include "base/system/host.h"
#include "server/controller/controller_metrics.h"
#include "server/controller/exchange/controller_service.h"
#include "server/controller/node_tokens.h"
#include "server/controller/stores/directory_store.h"
#include "server/controller/stores/etcd_store.h"
#include "server/service/grpc_server.h"
#include "server/service/listen_port.h"
#include "server/service/serve_metrics.h"
#include "server/service/server_certificate.h"

namespace terrace {
namespace {
constexpr Nanos kStoreCheckPeriod = seconds(1);
}  // namespace

/// Members are declared in the order in which they start, and are destroyed in reverse.
class Controller::Core {
 public:
  explicit Core(const ControllerConfig& config) : config_(config), tokens_(config) {}

  Status start() {
    TERRACE_RETURN_IF_ERROR(check_ports(
        config_.listen_host,
        {{"control-port", config_.control_port}, {"metrics-port", config_.metrics_port}}));
    TERRACE_ASSIGN_OR_RETURN(
        certificate_, ServerCertificate::start(
                          {config_.tls_certificate, config_.tls_key, config_.tls_client_ca}));
    TERRACE_RETURN_IF_ERROR(open_store());
    exchange_ = std::make_unique<ParameterExchange>(store_.get(), &clock_, config_.merge_period,
                                                    kStoreCheckPeriod);
    members_ = std::make_unique<MemberRegistry>(store_.get(), &clock_, membership_options());
    service_ = make_controller_service(
        exchange_.get(), members_.get(), &calls_, store_.get(), &clock_,
        [this](const std::string& token) { return tokens_.check(token); },
        [this] {
          const TlsCredentials::Shared tls = certificate_->now();
          return tls == nullptr ? 0 : tls->expires();
        });
    TERRACE_ASSIGN_OR_RETURN(
        server_, GrpcServer::start({"control-port", config_.control_port}, config_.listen_host,
                                   [this] { return certificate_->now(); },
                                   !config_.tls_client_ca.empty(), {service_.get()}));
    TERRACE_ASSIGN_OR_RETURN(Fd bound,
                             open_port("metrics-port", config_.listen_host, config_.metrics_port));
    TERRACE_ASSIGN_OR_RETURN(metrics_, ScrapeServer::start(
                                           std::move(bound),
                                           [this](MetricSink* out) {
                                             add_controller_metrics(*exchange_, *members_, out);
                                             add_call_metrics(calls_, out);
                                             add_credential_metrics(tokens_, *certificate_, out);
                                           },
                                           [this] { return health(); }));
    store_->serve(address());
    return ok_status();
  }
  /// Callers that wait get their answer before the server waits for them.
  ~Core() {
    if (exchange_ != nullptr) exchange_->stop();
    if (members_ != nullptr) members_->stop();
  }
  uint16_t port() const { return server_->port(); }
  uint16_t metrics_port() const { return metrics_->port(); }

 private:
  Status open_store() {
    if (!config_.etcd.endpoints.empty()) {
      TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> servers, config_.etcd.servers());
      store_ = std::make_unique<EtcdStore>(config_.etcd, servers, &clock_);
      return ok_status();
    }
    TERRACE_ASSIGN_OR_RETURN(store_, DirectoryStore::open(config_.data_directory));
    return ok_status();
  }
  MembershipOptions membership_options() const {
    MembershipOptions options;
    options.gone_after = config_.node_gone_after;
    options.remove_after = config_.node_remove_after;
    options.copy_share = config_.copy_share;
    if (config_.dev) options.first_view_after = Nanos(0);
    return options;
  }
  /// Under which nodes reach this controller.
  std::string address() const {
    const StatusOr<HostPort> advertised = split_host_port(config_.advertise, port());
    if (advertised.ok()) return join_host_port(advertised->host, advertised->port);
    const std::string& host = config_.listen_host;
    const bool single = host != "0.0.0.0" && host != "::" && host != "[::]";
    return join_host_port(single ? host : host_name(), port());
  }
  /// A controller that waits for its turn to lead is healthy, one without its store is not.
  Status health() const {
    TERRACE_RETURN_IF_ERROR(exchange_->overview().store);
    return members_->store_status();
  }

  const ControllerConfig config_;
  const SystemClock clock_;
  NodeTokens tokens_;
  std::unique_ptr<ServerCertificate> certificate_;
  std::unique_ptr<StateStore> store_;
  std::unique_ptr<ParameterExchange> exchange_;
  std::unique_ptr<MemberRegistry> members_;
  ControllerCallCounts calls_;
  std::unique_ptr<grpc::Service> service_;
  std::unique_ptr<GrpcServer> server_;
  std::unique_ptr<ScrapeServer> metrics_;
};

StatusOr<std::unique_ptr<Controller>> Controller::start(const ControllerConfig& config) {
  auto core = std::make_unique<Core>(config);
  TERRACE_RETURN_IF_ERROR(core->start());
  return std::unique_ptr<Controller>(new Controller(std::move(core)));
}
Controller::Controller(std::unique_ptr<Core> core) : core_(std::move(core)) {}
Controller::~Controller() = default;
uint16_t Controller::port() const {
  return core_->port();
}
uint16_t Controller::metrics_port() const {
  return core_->metrics_port();
}
}  // namespace terrace
