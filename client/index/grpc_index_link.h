// The calls of one index service (proto/index.proto).
#pragma once
#include <atomic>
#include <string>

#include "base/clock.h"
#include "client/session/grpc_caller.h"
#include "proto/index.grpc.pb.h"

namespace terrace {

/// Thread-safe.
class IndexLink {
 public:
  using Stub = proto::Index::Stub;
  template <class Request, class Reply>
  using Method = grpc::Status (Stub::*)(grpc::ClientContext*, const Request&, Reply*);

  IndexLink(const std::string& endpoint, const ClientConfig& config)
      : endpoint_(endpoint), caller_("index service", endpoint, config) {}
  const std::string& endpoint() const { return endpoint_; }

  /// Blocks for `timeout` at most. kUnavailable at once: the service is skipped.
  template <class Request, class Reply>
  StatusOr<Reply> call(Method<Request, Reply> method, const Request& request, Nanos timeout) {
    const Nanos began = clock_.now();
    if (began < skipped_until_.load()) {
      return error(StatusCode::kUnavailable,
                   "index service " + endpoint_ + " is skipped: its last call failed");
    }
    TERRACE_ASSIGN_OR_RETURN(const auto stub, caller_.current_or_new());
    Reply reply;
    Status status = caller_.call(timeout, [&](grpc::ClientContext* context) {
      return (*stub.*method)(context, request, &reply);
    });
    if (status.ok()) return reply;
    failed(status.code(), began);
    return status;
  }

 private:
  static constexpr Nanos kSkipMax = seconds(5);

  void failed(StatusCode code, Nanos began) {
    const bool down = code == StatusCode::kUnavailable || code == StatusCode::kDeadlineExceeded;
    // A caller spends at most a fifth of its time on a service that hangs.
    const Nanos now = clock_.now();
    if (down) skipped_until_.store(now + std::min<Nanos>(4 * (now - began), kSkipMax));
    // A new channel reads the token again. One that is still connecting is kept, or a deadline
    // below the time of a handshake would never get a connection.
    if (code == StatusCode::kUnavailable || code == StatusCode::kUnauthenticated) {
      caller_.disconnect();
    }
  }

  const std::string endpoint_;
  const SystemClock clock_{};
  GrpcCaller<proto::Index> caller_;
  std::atomic<Nanos> skipped_until_{Nanos::min()};
};
}  // namespace terrace
