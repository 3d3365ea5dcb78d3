// Shared parts of the node's gRPC services: they authenticate the caller and run work on the data
// loop. Runs on gRPC threads, which wait a bounded time for the loop.
#pragma once
#include <grpcpp/grpcpp.h>

#include <functional>
#include <future>
#include <memory>
#include <string>
#include <type_traits>
#include <utility>
#include <vector>

#include "base/loop/loop.h"
#include "base/status.h"
#include "server/node/requests/session.h"
#include "server/service/grpc_status.h"

namespace terrace {

inline constexpr Nanos kLoopAnswerTimeout = seconds(5);

/// The status of a call when the loop did not answer in time: kUnavailable.
Status no_answer();

/// Blocks the gRPC thread of a call that polls the loop.
void pause_call(Nanos duration);

/// Runs `work` on the loop and returns its value. kUnavailable: the loop did not answer in time.
template <class Work>
auto on_loop(Loop* loop, Work work) -> StatusOr<std::invoke_result_t<Work>> {
  using Value = std::invoke_result_t<Work>;
  auto promise = std::make_shared<std::promise<Value>>();
  std::future<Value> answer = promise->get_future();
  TERRACE_RETURN_IF_ERROR(loop->post([promise, work] { promise->set_value(work()); }));
  if (answer.wait_for(kLoopAnswerTimeout) != std::future_status::ready) return no_answer();
  return answer.get();
}

/// Runs `start(i, callback)` on the loop for each i below `count`, and waits until every callback
/// has run once with its result. Waits at most `timeout`, and only while `wanted` returns true;
/// null means always. `wanted` runs on the calling thread. kUnavailable, kDeadlineExceeded or
/// kCancelled (no longer wanted): operations that started continue.
using LoopCallback = std::function<void(Status)>;
StatusOr<std::vector<Status>> run_each_on_loop(Loop* loop, size_t count, Nanos timeout,
                                               const std::function<bool()>& wanted,
                                               std::function<void(size_t, LoopCallback)> start);

/// Sets the caller's tenant: the one that the bearer token belongs to, or with --dev or any_tenant
/// the one that the call names. kUnauthenticated, kPermissionDenied (another tenant's token).
Status authenticate(const NodeContext& context, const grpc::ServerContext& call,
                    const std::string& asked_tenant, std::string* tenant);
/// Whether the caller's token has any_tenant, or the node runs with --dev.
bool acts_for_any_tenant(const NodeContext& context, const grpc::ServerContext& call);
/// Whether the caller's token has admin, or the node runs with --dev.
bool is_administrator(const NodeContext& context, const grpc::ServerContext& call);
/// Checks that the caller may administer the node for all tenants. With --dev every caller may.
/// kPermissionDenied.
Status authenticate_admin(const NodeContext& context, const grpc::ServerContext& call);
}  // namespace terrace
