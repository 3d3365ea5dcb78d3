// IndexClient of client/index.h: checks the arguments, and turns them into messages.
#include "client/index.h"

#include <algorithm>
#include <cmath>

#include "client/endpoints.h"
#include "client/index/index_services.h"

namespace terrace {
namespace {
using IndexStub = IndexLink::Stub;

/// More than a request needs for the tags and numbers of one entry, and for its scope.
constexpr size_t kEntryOverheadBytes = 64;
constexpr size_t kIndexPayloadBytesMax = kIndexRequestBytesMax - 4 * kIndexScopeBytesMax;

Status check_index_bytes(const char* what, std::string_view bytes, size_t limit) {
  if (bytes.size() <= limit) return ok_status();
  return error(StatusCode::kInvalidArgument, std::string(what) + " has " +
                                                 std::to_string(bytes.size()) + " bytes; at most " +
                                                 std::to_string(limit));
}

Status check_index_vector(std::span<const float> vector) {
  const auto wrong = [](const std::string& what) {
    return error(StatusCode::kInvalidArgument, "the vector " + what);
  };
  if (vector.empty() || vector.size() > kIndexDimensionsMax) {
    return wrong("has " + std::to_string(vector.size()) + " dimensions; it needs 1 to " +
                 std::to_string(kIndexDimensionsMax));
  }
  const auto bad = std::ranges::find_if(vector, [](float x) { return !std::isfinite(x); });
  if (bad != vector.end()) {
    return wrong(std::string("has ") + (std::isnan(*bad) ? "NaN" : "an infinity") + " at place " +
                 std::to_string(bad - vector.begin()) + "; all values must be finite");
  }
  if (std::ranges::all_of(vector, [](float x) { return x == 0; })) {
    return wrong("is all zero, so it has no direction");
  }
  return ok_status();
}

Status check_index_entry(const VectorEntry& entry, size_t dimensions) {
  TERRACE_RETURN_IF_ERROR(check_index_vector(entry.vector));
  if (entry.vector.size() != dimensions) {
    return error(StatusCode::kInvalidArgument,
                 "the vector has " + std::to_string(entry.vector.size()) +
                     " dimensions, and that of the first entry " + std::to_string(dimensions));
  }
  if (entry.ttl.count() < 0) return error(StatusCode::kInvalidArgument, "the ttl is negative");
  if (!std::isfinite(entry.worth) || entry.worth < 0) {
    return error(StatusCode::kInvalidArgument, "the worth must be finite, and not negative");
  }
  TERRACE_RETURN_IF_ERROR(check_index_bytes("the key", entry.key, kIndexKeyBytesMax));
  return check_index_bytes("the data", entry.data, kIndexDataBytesMax);
}

std::string_view bytes_of_vector(std::span<const float> vector) {
  return {reinterpret_cast<const char*>(vector.data()), vector.size_bytes()};
}

/// Moves as many entries into the request as it holds.
void take_entries(std::span<const VectorEntry>* entries, proto::IndexAddRequest* request) {
  request->set_dimensions(static_cast<uint32_t>(entries->front().vector.size()));
  for (size_t bytes = 0; !entries->empty(); *entries = entries->subspan(1)) {
    const VectorEntry& entry = entries->front();
    bytes += kEntryOverheadBytes + entry.vector.size_bytes() + entry.key.size() + entry.data.size();
    if (bytes > kIndexPayloadBytesMax) return;
    request->mutable_vectors()->append(bytes_of_vector(entry.vector));
    proto::IndexEntry* const out = request->add_entries();
    out->set_id(entry.id);
    out->set_key(std::string(entry.key));
    out->set_data(std::string(entry.data));
    out->set_ttl_ms(static_cast<uint64_t>(entry.ttl.count()));
    out->set_worth(entry.worth);
  }
}

template <class Request>
StatusOr<Request> request_for(const std::string& tenant, std::string_view scope) {
  TERRACE_RETURN_IF_ERROR(check_index_bytes("the scope", scope, kIndexScopeBytesMax));
  Request request;
  request.mutable_scope()->set_tenant(tenant);
  request.mutable_scope()->set_name(std::string(scope));
  return request;
}

template <class Request, class Reply>
StatusOr<Reply> call_home(IndexServices* services, IndexLink::Method<Request, Reply> method,
                          const Request& request, Nanos timeout) {
  const SystemClock clock;
  const Nanos end = clock.now() + timeout;
  TERRACE_ASSIGN_OR_RETURN(const auto home, services->home_of(request.scope(), timeout));
  return home->call(method, request, end - clock.now());
}

StatusOr<std::vector<std::string>> services_named_by(const Client& client) {
  std::vector<std::string> endpoints;
  bool all_known = true;
  for (const NodeInfo& node : client.nodes()) {
    if (!node.index_endpoint.empty()) endpoints.push_back(node.index_endpoint);
    all_known &= !node.version.empty();
  }
  if (!endpoints.empty()) return endpoints;
  if (!all_known) {
    return error(StatusCode::kUnavailable, "no node that has answered names an index service");
  }
  return error(StatusCode::kFailedPrecondition,
               "no node names an index service: start terrace-index, and give the nodes "
               "--index HOST:PORT");
}
}  // namespace

StatusOr<std::unique_ptr<IndexClient>> IndexClient::open(const ClientConfig& config,
                                                         const Client* client) {
  TERRACE_RETURN_IF_ERROR(config.validate());
  auto services =
      std::make_unique<IndexServices>(config, [client] { return services_named_by(*client); });
  return std::unique_ptr<IndexClient>(new IndexClient(config.tenant, std::move(services)));
}

StatusOr<std::unique_ptr<IndexClient>> IndexClient::open(const ClientConfig& config,
                                                         const std::string& endpoints) {
  ClientConfig checked = config;
  checked.endpoints = {endpoints};  // the config needs none of its own
  TERRACE_RETURN_IF_ERROR(checked.validate());
  TERRACE_ASSIGN_OR_RETURN(const std::vector<std::string> names,
                           node_names_of({&endpoints, 1}, !config.tls_ca_file.empty(), kIndexPort));
  auto services = std::make_unique<IndexServices>(config, [names] { return std::vector(names); });
  return std::unique_ptr<IndexClient>(new IndexClient(config.tenant, std::move(services)));
}

IndexClient::IndexClient(std::string tenant, std::unique_ptr<IndexServices> services)
    : tenant_(std::move(tenant)), services_(std::move(services)) {}

IndexClient::~IndexClient() = default;

Status IndexClient::add(std::string_view scope, std::span<const VectorEntry> entries,
                        Duration deadline, std::string_view ns) {
  for (const VectorEntry& entry : entries) {
    const Status checked = check_index_entry(entry, entries[0].vector.size());
    if (checked.ok()) continue;
    return error(checked.code(), "entry " + std::to_string(entry.id) + ": " + checked.message());
  }
  while (!entries.empty()) {
    TERRACE_ASSIGN_OR_RETURN(auto request, request_for<proto::IndexAddRequest>(tenant_, scope));
    request.mutable_scope()->set_owner(std::string(ns));
    take_entries(&entries, &request);
    TERRACE_RETURN_IF_ERROR(
        call_home(services_.get(), &IndexStub::Add, request, deadline).status());
  }
  return ok_status();
}

StatusOr<std::vector<Neighbor>> IndexClient::search(std::string_view scope,
                                                    std::span<const float> vector, uint32_t count,
                                                    Duration deadline) {
  TERRACE_RETURN_IF_ERROR(check_index_vector(vector));
  if (count == 0 || count > kIndexNeighborsMax) {
    return error(StatusCode::kInvalidArgument, "a search for " + std::to_string(count) +
                                                   " neighbors; it takes 1 to " +
                                                   std::to_string(kIndexNeighborsMax));
  }
  TERRACE_ASSIGN_OR_RETURN(auto request, request_for<proto::IndexSearchRequest>(tenant_, scope));
  request.set_vector(std::string(bytes_of_vector(vector)));
  request.set_count(count);
  TERRACE_ASSIGN_OR_RETURN(const auto reply,
                           call_home(services_.get(), &IndexStub::Search, request, deadline));
  std::vector<Neighbor> neighbors;
  for (const proto::IndexNeighbor& found : reply.neighbors()) {
    neighbors.push_back({found.id(), found.similarity(), found.uses(), found.key(), found.data(),
                         std::vector(found.notes().begin(), found.notes().end())});
  }
  return neighbors;
}

Status IndexClient::update(std::string_view scope, const IndexUpdate& update, Duration deadline) {
  for (const std::string_view note : {update.entry_note, update.scope_note}) {
    TERRACE_RETURN_IF_ERROR(check_index_bytes("the note", note, kIndexNoteBytesMax));
  }
  TERRACE_ASSIGN_OR_RETURN(auto request, request_for<proto::IndexUpdateRequest>(tenant_, scope));
  request.set_id(update.id);
  request.set_used(update.used);
  request.set_entry_note(std::string(update.entry_note));
  request.set_scope_note(std::string(update.scope_note));
  return call_home(services_.get(), &IndexStub::Update, request, deadline).status();
}

StatusOr<ScopeNotes> IndexClient::read_notes(std::string_view scope, NoteCursor after,
                                             Duration deadline) {
  TERRACE_ASSIGN_OR_RETURN(auto request, request_for<proto::IndexReadNotesRequest>(tenant_, scope));
  request.set_log(after.log);
  request.set_sequence(after.sequence);
  TERRACE_ASSIGN_OR_RETURN(const auto reply,
                           call_home(services_.get(), &IndexStub::ReadNotes, request, deadline));
  return ScopeNotes{std::vector(reply.notes().begin(), reply.notes().end()),
                    {reply.log(), reply.sequence()}};
}

StatusOr<uint64_t> IndexClient::remove(std::string_view scope, std::span<const uint64_t> ids,
                                       Duration deadline) {
  uint64_t removed = 0;
  while (!ids.empty()) {
    TERRACE_ASSIGN_OR_RETURN(auto request, request_for<proto::IndexRemoveRequest>(tenant_, scope));
    const auto part = ids.first(std::min(ids.size(), kIndexPayloadBytesMax / sizeof(uint64_t)));
    request.mutable_ids()->Add(part.begin(), part.end());
    TERRACE_ASSIGN_OR_RETURN(const auto reply,
                             call_home(services_.get(), &IndexStub::Remove, request, deadline));
    removed += reply.removed();
    ids = ids.subspan(part.size());
  }
  return removed;
}

StatusOr<uint64_t> IndexClient::clear(std::string_view scope, Duration deadline) {
  TERRACE_ASSIGN_OR_RETURN(auto request, request_for<proto::IndexRemoveRequest>(tenant_, scope));
  request.set_all(true);
  // On each service that may hold the scope, or an older form of it would take its place.
  TERRACE_ASSIGN_OR_RETURN(const auto order, services_->order_of(request.scope().name()));
  uint64_t removed = 0;
  Status status;
  for (const IndexServices::Link& link : order) {
    const auto reply = link->call(&IndexStub::Remove, request, Nanos(deadline) / order.size());
    if (reply.ok()) removed += reply->removed();
    status.update(reply.status());
  }
  services_->forget_home(request.scope().name());
  TERRACE_RETURN_IF_ERROR(status);
  return removed;
}

StatusOr<std::string> IndexClient::service_of(std::string_view scope, Duration deadline) {
  TERRACE_ASSIGN_OR_RETURN(const auto request,
                           request_for<proto::IndexSearchRequest>(tenant_, scope));
  TERRACE_ASSIGN_OR_RETURN(const auto home, services_->home_of(request.scope(), deadline));
  return home->endpoint();
}
}  // namespace terrace
