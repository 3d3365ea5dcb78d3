#include "server/index/index_service.h"

#include <utility>

#include "proto/index.grpc.pb.h"
#include "proto/index_limits.h"
#include "server/index/index_metrics.h"
#include "server/service/grpc_caller.h"
#include "server/service/grpc_status.h"

namespace terrace {
namespace {
constexpr size_t kIndexTenantBytesMax = 128;  // as on a node

Status check_index_bytes(const char* what, size_t bytes, size_t limit, const char* cure) {
  if (bytes <= limit) return ok_status();
  return error(StatusCode::kInvalidArgument, std::string(what) + " has " + std::to_string(bytes) +
                                                 " bytes; at most " + std::to_string(limit) + ": " +
                                                 cure);
}
}  // namespace

class IndexService::Calls final : public proto::Index::Service {
 public:
  Calls(IndexStore* store, const ServerCredentials* credentials, const Clock* clock)
      : store_(store), credentials_(credentials), clock_(clock) {}

  grpc::Status Add(grpc::ServerContext* call, const proto::IndexAddRequest* request,
                   proto::IndexAddReply* reply) override {
    return answer(IndexCall::add, &IndexStore::add, *call, *request, reply);
  }
  grpc::Status Search(grpc::ServerContext* call, const proto::IndexSearchRequest* request,
                      proto::IndexSearchReply* reply) override {
    return answer(IndexCall::search, &IndexStore::search, *call, *request, reply);
  }
  grpc::Status Update(grpc::ServerContext* call, const proto::IndexUpdateRequest* request,
                      proto::IndexUpdateReply* reply) override {
    return answer(IndexCall::update, &IndexStore::update, *call, *request, reply);
  }
  grpc::Status ReadNotes(grpc::ServerContext* call, const proto::IndexReadNotesRequest* request,
                         proto::IndexReadNotesReply* reply) override {
    return answer(IndexCall::read_notes, &IndexStore::read_notes, *call, *request, reply);
  }
  grpc::Status Remove(grpc::ServerContext* call, const proto::IndexRemoveRequest* request,
                      proto::IndexRemoveReply* reply) override {
    return answer(IndexCall::remove, &IndexStore::remove, *call, *request, reply);
  }
  grpc::Status Purge(grpc::ServerContext* call, const proto::IndexPurgeRequest* request,
                     proto::IndexPurgeReply* reply) override {
    return answer(IndexCall::remove, &IndexStore::purge, *call, *request, reply);
  }
  const IndexCallMetrics& metrics() const { return metrics_; }

 private:
  template <class Method, class Request, class Reply>
  grpc::Status answer(IndexCall kind, Method method, const grpc::ServerContext& call,
                      const Request& request, Reply* reply) {
    const Nanos began = clock_->now();
    const StatusOr<std::string> tenant = admit(call, request.scope(), request.ByteSizeLong());
    const Status status =
        tenant.ok() ? (store_->*method)(*tenant, request, reply) : tenant.status();
    metrics_.record(kind, status.code(), clock_->now() - began);
    return to_grpc(status);
  }

  /// Returns the tenant of a call that may reach the store.
  StatusOr<std::string> admit(const grpc::ServerContext& call, const proto::IndexScope& scope,
                              size_t request_bytes) const {
    TERRACE_ASSIGN_OR_RETURN(std::string tenant, tenant_of(*credentials_, call, scope.tenant()));
    TERRACE_RETURN_IF_ERROR(check_index_bytes("the name of the tenant", tenant.size(),
                                              kIndexTenantBytesMax, "choose a shorter one"));
    TERRACE_RETURN_IF_ERROR(check_index_bytes("the request", request_bytes, kIndexRequestBytesMax,
                                              "send its entries in several calls"));
    return tenant;
  }

  IndexStore* const store_;
  const ServerCredentials* const credentials_;
  const Clock* const clock_;
  IndexCallMetrics metrics_;
};

StatusOr<std::unique_ptr<IndexService>> IndexService::open(IndexStoreOptions options,
                                                           const ServerCredentials* credentials,
                                                           const Clock* clock) {
  TERRACE_ASSIGN_OR_RETURN(std::unique_ptr<IndexStore> store, IndexStore::open(std::move(options)));
  return std::unique_ptr<IndexService>(new IndexService(std::move(store), credentials, clock));
}

IndexService::IndexService(std::unique_ptr<IndexStore> store, const ServerCredentials* credentials,
                           const Clock* clock)
    : store_(std::move(store)), calls_(std::make_unique<Calls>(store_.get(), credentials, clock)) {}
IndexService::~IndexService() = default;

grpc::Service* IndexService::calls() {
  return calls_.get();
}

void IndexService::limit_ages(const std::vector<TenantConfig>& tenants) {
  std::map<std::string, std::chrono::seconds> by_tenant;
  for (const TenantConfig& tenant : tenants) {
    if (tenant.max_age.count() > 0) by_tenant[tenant.name] = tenant.max_age;
  }
  store_->set_max_ages(std::move(by_tenant));
}

void IndexService::add_metrics(MetricSink* out) const {
  calls_->metrics().add_to(out);
  add_index_store_metrics(*store_, out);
}
}  // namespace terrace
