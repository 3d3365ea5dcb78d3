#include "server/controller/stores/etcd_client.h"

#include <string_view>
#include <utility>

#include "base/system/token_file.h"
#include "proto/etcd.grpc.pb.h"

namespace terrace {
namespace {

EtcdClient::Entry entry_of(const etcdserverpb::KeyValue& found) {
  return {found.value(), found.create_revision(), found.lease()};
}

/// The key exists as it was created at `revision`; 0: it does not exist.
void require_created(const std::string& key, int64_t revision, etcdserverpb::TxnRequest* request) {
  etcdserverpb::Compare* const compare = request->add_compare();
  compare->set_result(etcdserverpb::Compare::EQUAL);
  compare->set_target(etcdserverpb::Compare::CREATE);
  compare->set_key(key);
  compare->set_create_revision(revision);
}

/// The codes of etcd's errors differ between its versions, so its own client compares texts too.
bool etcd_says(const Status& status, std::string_view text) {
  return status.message().find(text) != std::string::npos;
}

/// The token has expired, users or roles have changed, or authentication was turned on.
bool needs_new_login(const Status& status) {
  return status.code() == StatusCode::kUnauthenticated ||
         etcd_says(status, "revision of auth store is old") ||
         etcd_says(status, "revision in header is old") || etcd_says(status, "user name is empty");
}

bool another_server_may_answer(const Status& status) {
  return status.code() == StatusCode::kUnavailable ||
         status.code() == StatusCode::kDeadlineExceeded ||
         etcd_says(status, "not supported for learner");
}

std::string cure_for_etcd(const Status& status, const EtcdConfig& config) {
  if (etcd_says(status, "database space exceeded")) {
    return "etcd is full: compact and defragment it, then run `etcdctl alarm disarm`";
  }
  if (etcd_says(status, "user name is empty")) return "set etcd-user and etcd-password-file";
  if (etcd_says(status, "authentication failed")) return "check etcd-user and etcd-password-file";
  if (etcd_says(status, "etcdserver: permission denied")) {
    return "the user must read and write the keys that begin with " + config.prefix;
  }
  if (etcd_says(status, "Ssl handshake failed")) {
    return "TLS failed: etcd must use TLS, with a certificate for this host from a CA in etcd-ca";
  }
  const bool closed = etcd_says(status, "Socket closed") || etcd_says(status, "reset by peer") ||
                      etcd_says(status, "Broken pipe") || etcd_says(status, "Endpoint read failed");
  if (!closed) return {};
  if (config.ca.empty()) return "if etcd uses TLS, set etcd-ca";
  return "if etcd does not use TLS, remove etcd-ca; if it asks for a certificate, check "
         "etcd-certificate and etcd-key";
}
}  // namespace

EtcdClient::EtcdClient(EtcdConfig config, std::vector<std::string> servers, Nanos timeout)
    : config_(std::move(config)), endpoints_(std::move(servers)), timeout_(timeout) {}

Status EtcdClient::explained(const Status& failed) const {
  const std::string cure = cure_for_etcd(failed, config_);
  return error(
      another_server_may_answer(failed) ? StatusCode::kUnavailable : failed.code(),
      "etcd " + endpoints_[current_] + ": " + failed.message() + (cure.empty() ? "" : "; " + cure));
}

/// etcd gives a token for the password. It expires, and a restarted server forgets it.
Status EtcdClient::log_in() {
  if (config_.user.empty() || logged_in_) return ok_status();
  TERRACE_ASSIGN_OR_RETURN(const std::string password,
                           password_.update(read_password_file(config_.password_file)));
  etcdserverpb::AuthenticateRequest request;
  request.set_name(config_.user);
  request.set_password(password);
  etcdserverpb::AuthenticateResponse reply;
  grpc::ClientContext context;
  limit_call(&context, timeout_);
  Status status =
      from_grpc(etcdserverpb::Auth::NewStub(channel_)->Authenticate(&context, request, &reply));
  if (!status.ok() && !etcd_says(status, "authentication is not enabled")) return status;
  token_ = reply.token();
  logged_in_ = true;
  return ok_status();
}

template <class Call>
Status EtcdClient::call_once(Call function) {
  if (channel_ == nullptr) {
    TERRACE_ASSIGN_OR_RETURN(
        channel_,
        open_server_channel(endpoints_[current_], {config_.certificate, config_.key, config_.ca},
                            &credentials_));
  }
  TERRACE_RETURN_IF_ERROR(log_in());
  grpc::ClientContext context;
  limit_call(&context, timeout_);
  if (!token_.empty()) context.AddMetadata("token", token_);
  return from_grpc(function(&context));
}

template <class Call>
Status EtcdClient::call(Call function) {
  Status result;
  for (size_t tried = 0; tried < endpoints_.size(); ++tried) {
    result = call_once(function);
    if (logged_in_ && needs_new_login(result)) {
      logged_in_ = false;
      result = call_once(function);
    }
    if (result.ok()) return result;
    result = explained(result);
    if (result.code() != StatusCode::kUnavailable) return result;
    channel_.reset();
    current_ = (current_ + 1) % endpoints_.size();
  }
  return result;
}

StatusOr<std::optional<EtcdClient::Entry>> EtcdClient::get(const std::string& key) {
  etcdserverpb::RangeRequest request;
  request.set_key(key);
  etcdserverpb::RangeResponse reply;
  TERRACE_RETURN_IF_ERROR(call([&](grpc::ClientContext* context) {
    return etcdserverpb::KV::NewStub(channel_)->Range(context, request, &reply);
  }));
  if (reply.kvs().empty()) return std::optional<Entry>();
  return std::optional<Entry>(entry_of(reply.kvs(0)));
}

StatusOr<EtcdClient::Entry> EtcdClient::create(const std::string& key, const std::string& value,
                                               int64_t lease) {
  etcdserverpb::TxnRequest request;
  require_created(key, 0, &request);
  etcdserverpb::PutRequest* const put = request.add_success()->mutable_request_put();
  put->set_key(key);
  put->set_value(value);
  put->set_lease(lease);
  request.add_failure()->mutable_request_range()->set_key(key);
  etcdserverpb::TxnResponse reply;
  TERRACE_RETURN_IF_ERROR(call([&](grpc::ClientContext* context) {
    return etcdserverpb::KV::NewStub(channel_)->Txn(context, request, &reply);
  }));
  if (reply.succeeded()) return Entry{value, reply.header().revision(), lease};
  const bool found = reply.responses_size() == 1 && reply.responses(0).has_response_range() &&
                     reply.responses(0).response_range().kvs_size() == 1;
  if (!found) return error(StatusCode::kInternal, "etcd sent a transaction without its result");
  return entry_of(reply.responses(0).response_range().kvs(0));
}

StatusOr<bool> EtcdClient::put_if(const std::string& key, const std::string& value,
                                  const std::string& guard, int64_t guard_created) {
  etcdserverpb::TxnRequest request;
  require_created(guard, guard_created, &request);
  etcdserverpb::PutRequest* const put = request.add_success()->mutable_request_put();
  put->set_key(key);
  put->set_value(value);
  etcdserverpb::TxnResponse reply;
  TERRACE_RETURN_IF_ERROR(call([&](grpc::ClientContext* context) {
    return etcdserverpb::KV::NewStub(channel_)->Txn(context, request, &reply);
  }));
  return reply.succeeded();
}

StatusOr<EtcdClient::Keys> EtcdClient::first_keys(int64_t limit) {
  etcdserverpb::RangeRequest request;
  request.set_key(std::string(1, '\0'));
  request.set_range_end(request.key());
  request.set_limit(limit);
  request.set_keys_only(true);
  etcdserverpb::RangeResponse reply;
  TERRACE_RETURN_IF_ERROR(call([&](grpc::ClientContext* context) {
    return etcdserverpb::KV::NewStub(channel_)->Range(context, request, &reply);
  }));
  Keys keys{{}, reply.header().revision()};
  for (const etcdserverpb::KeyValue& found : reply.kvs()) keys.names.push_back(found.key());
  return keys;
}

Status EtcdClient::compact(int64_t revision) {
  etcdserverpb::CompactionRequest request;
  request.set_revision(revision);
  etcdserverpb::CompactionResponse reply;
  Status status = call([&](grpc::ClientContext* context) {
    return etcdserverpb::KV::NewStub(channel_)->Compact(context, request, &reply);
  });
  if (etcd_says(status, "has been compacted")) return ok_status();
  return status;
}

StatusOr<int64_t> EtcdClient::grant_lease(std::chrono::seconds time) {
  etcdserverpb::LeaseGrantRequest request;
  request.set_ttl(time.count());
  etcdserverpb::LeaseGrantResponse reply;
  TERRACE_RETURN_IF_ERROR(call([&](grpc::ClientContext* context) {
    return etcdserverpb::Lease::NewStub(channel_)->LeaseGrant(context, request, &reply);
  }));
  return reply.id();
}

StatusOr<bool> EtcdClient::keep_lease(int64_t id) {
  etcdserverpb::LeaseKeepAliveRequest request;
  request.set_id(id);
  etcdserverpb::LeaseKeepAliveResponse reply;
  TERRACE_RETURN_IF_ERROR(call([&](grpc::ClientContext* context) {
    const auto stream = etcdserverpb::Lease::NewStub(channel_)->LeaseKeepAlive(context);
    const bool answered = stream->Write(request) && stream->WritesDone() && stream->Read(&reply);
    const grpc::Status finished = stream->Finish();
    if (answered) return grpc::Status::OK;
    return finished.ok() ? grpc::Status(grpc::StatusCode::UNAVAILABLE, "no answer") : finished;
  }));
  return reply.ttl() > 0;
}

Status EtcdClient::revoke_lease(int64_t id) {
  etcdserverpb::LeaseRevokeRequest request;
  request.set_id(id);
  etcdserverpb::LeaseRevokeResponse reply;
  return call([&](grpc::ClientContext* context) {
    return etcdserverpb::Lease::NewStub(channel_)->LeaseRevoke(context, request, &reply);
  });
}
}  // namespace terrace
