// The channel to one gRPC service, and calls on it with the token and the TLS files of a client.
#pragma once
#include <algorithm>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/system/last_good.h"
#include "client/session/access.h"
#include "client/session/grpc_channel.h"
#include "client/types.h"
#include "kernels/mutex.h"

namespace terrace {

/// Sends nothing before the first call. Thread-safe.
template <class Service>
class GrpcCaller {
 public:
  using Stub = std::shared_ptr<typename Service::Stub>;

  /// `kind` names the server in errors.
  GrpcCaller(const char* kind, std::string endpoint, const ClientConfig& config)
      : kind_(kind), endpoint_(std::move(endpoint)), config_(config), token_(config.token) {}

  /// Reads the token and the TLS files, and makes a new channel the current one.
  StatusOr<Stub> connect(TlsPeer* tls) {
    const TlsFiles files{config_.tls_certificate_file, config_.tls_key_file, config_.tls_ca_file};
    TERRACE_ASSIGN_OR_RETURN(*tls, tls_peer_of(endpoint_, files, config_.tls_name));
    TERRACE_RETURN_IF_ERROR(read_token_again());
    TERRACE_ASSIGN_OR_RETURN(const auto channel, open_channel(endpoint_, *tls));
    const MutexLock lock(&mutex_);
    stub_ = Service::NewStub(channel);
    return stub_;
  }
  /// Null: not connected.
  Stub current() {
    const MutexLock lock(&mutex_);
    return stub_;
  }
  StatusOr<Stub> current_or_new() {
    if (Stub stub = current()) return stub;
    TlsPeer tls;
    return connect(&tls);
  }
  /// The next channel has no backoff of gRPC.
  void disconnect() {
    const MutexLock lock(&mutex_);
    stub_ = nullptr;
  }

  /// `run` makes one call with the context that it gets. Blocks.
  template <class Call>
  Status call(Nanos timeout, Call run) {
    grpc::ClientContext context;
    context.set_deadline(
        gpr_time_add(gpr_now(GPR_CLOCK_MONOTONIC),
                     gpr_time_from_nanos(std::max<int64_t>(timeout.count(), 0), GPR_TIMESPAN)));
    {
      const MutexLock lock(&mutex_);
      if (!token_.empty()) context.AddMetadata("authorization", "Bearer " + token_);
      if (shut_down_) return error(StatusCode::kCancelled, "client is closing");
      running_.push_back(&context);
    }
    const grpc::Status status = run(&context);
    {
      const MutexLock lock(&mutex_);
      std::erase(running_, &context);
    }
    return status_of_call(status, endpoint_, kind_);
  }
  /// Makes present and later calls return soon with kCancelled.
  void shut_down() {
    const MutexLock lock(&mutex_);
    shut_down_ = true;
    stub_ = nullptr;  // gRPC ends its threads with the last channel, and the process can then fork
    for (grpc::ClientContext* context : running_) context->TryCancel();
  }

 private:
  Status read_token_again() {
    if (config_.token_file.empty()) return ok_status();
    TERRACE_ASSIGN_OR_RETURN(std::string token, file_token_.update(read_token(config_.token_file)));
    const MutexLock lock(&mutex_);
    token_ = std::move(token);
    return ok_status();
  }

  const char* const kind_;
  const std::string endpoint_;
  const ClientConfig config_;
  LastGood<std::string> file_token_;
  Mutex mutex_;
  std::string token_ TERRACE_GUARDED_BY(mutex_);
  Stub stub_ TERRACE_GUARDED_BY(mutex_);
  std::vector<grpc::ClientContext*> running_ TERRACE_GUARDED_BY(mutex_);
  bool shut_down_ TERRACE_GUARDED_BY(mutex_) = false;
};
}  // namespace terrace
