#include "client/core/open_namespace.h"

#include <algorithm>
#include <condition_variable>
#include <string>

namespace terrace {
namespace {

using Info = std::shared_ptr<const NamespaceInfo>;

constexpr Nanos kRetryPeriod = milliseconds(20);
constexpr Nanos kLateRetryPeriod = milliseconds(100);
constexpr Nanos kOtherNodesTimeout = NodeSession::kOtherNodesTimeout;

/// The node does not answer now, but may answer soon.
bool is_unreachable(StatusCode code) {
  return code == StatusCode::kUnavailable || code == StatusCode::kUnauthenticated ||
         code == StatusCode::kDeadlineExceeded || code == StatusCode::kCancelled;
}

/// The node has another namespace with that name, or does not allow this one.
bool is_refusal(StatusCode code) {
  return code == StatusCode::kFailedPrecondition || code == StatusCode::kInvalidArgument ||
         code == StatusCode::kPermissionDenied;
}

/// Waits until `all` holds. Once `one` holds, it waits at most kOtherNodesTimeout longer.
template <class One, class All>
void await(std::unique_lock<std::mutex>* lock, std::condition_variable* changed, Nanos timeout,
           One one, All all) {
  const SystemClock clock;
  const Nanos end = clock.now() + timeout;
  changed->wait_for(*lock, timeout, [&] { return one() || all(); });
  const Nanos left = std::max(Nanos(0), end - clock.now());
  changed->wait_for(*lock, std::min(left, kOtherNodesTimeout), all);
}

struct Opening {
  std::mutex mutex;
  std::condition_variable changed;
  std::vector<StatusOr<uint32_t>> answers;  // guarded by mutex
};

void open_on_worker(ClientTables* tables, NodeSlot* node, const Info& info, Nanos timeout,
                    const std::shared_ptr<Opening>& opening) {
  const auto answer = [opening](StatusOr<uint32_t> ns) {
    const std::lock_guard lock(opening->mutex);
    opening->answers.push_back(std::move(ns));
    opening->changed.notify_all();
  };
  // The worker thread opens it, so that a reconnect cannot miss the namespace.
  const Status posted = node->worker->post([tables, node, info, timeout, answer] {
    StatusOr<uint32_t> remote_id = node->control->open_namespace(
        node->session->secret(), info->name, info->canonical, timeout);
    if (remote_id.ok())
      remote_id = static_cast<uint32_t>(tables->namespaces.add(info, node->index, *remote_id));
    answer(std::move(remote_id));
  });
  if (!posted.ok()) answer(posted);
}

StatusOr<NamespaceId> open_on_all(ClientTables* tables, const Info& info, Nanos timeout) {
  const auto opening = std::make_shared<Opening>();
  std::vector<NodeSlot*> asked = tables->nodes.slots();
  std::erase_if(asked,
                [all_skipped = !tables->nodes.check_any_reachable().ok()](const NodeSlot* node) {
                  const NodeSession::State state = node->session->state();
                  return state == NodeSession::State::idle ||
                         (state == NodeSession::State::skipped && !all_skipped);
                });
  for (NodeSlot* const node : asked) open_on_worker(tables, node, info, timeout, opening);
  std::unique_lock lock(opening->mutex);
  const auto& answers = opening->answers;
  await(
      &lock, &opening->changed, timeout,
      [&] {
        return std::any_of(answers.begin(), answers.end(), [](const auto& a) { return a.ok(); });
      },
      [&] { return answers.size() == asked.size(); });
  StatusOr<NamespaceId> result =
      error(StatusCode::kDeadlineExceeded,
            "open_namespace \"" + info->name + "\": no answer within open_timeout, " +
                std::to_string(tables->config.open_timeout.count()) + " ms");
  for (const StatusOr<uint32_t>& answer : answers) {
    // One refusal outweighs all successes, because the nodes hold chunks of different models.
    if (!answer.ok() && is_refusal(answer.status().code())) return answer.status();
    if (answer.ok()) {
      result = NamespaceId{*answer};
    } else if (!result.ok()) {
      result = answer.status();
    }
  }
  return result;
}

/// Retries until the node opens the namespace or refuses it. Each session opens all namespaces that
/// are known when it opens. So this is for a session that opened just before, or whose control call
/// was lost.
void open_when_reachable(ClientTables* tables, NodeSlot* node, const Info& info, NamespaceId ns) {
  // If the worker is overloaded, the next session opens the namespace.
  (void)node->worker->post([tables, node, info, ns] {
    const NodeSession::State state = node->session->state();
    if (tables->namespaces.remote_id(ns, node->index).ok() ||
        (state != NodeSession::State::up && state != NodeSession::State::connecting)) {
      return;
    }
    if (state == NodeSession::State::up) {
      const StatusOr<uint32_t> remote_id = node->control->open_namespace(
          node->session->secret(), info->name, info->canonical, tables->config.open_timeout);
      if (remote_id.ok() || !is_unreachable(remote_id.status().code())) {
        return tables->namespaces.set_remote_id(ns, node->index, remote_id);
      }
    }
    // The task goes to the end of the queue, so that the session's own attempts have their turn.
    if (node->worker->pause(kLateRetryPeriod)) open_when_reachable(tables, node, info, ns);
  });
}
}  // namespace

StatusOr<NamespaceId> open_on_nodes(ClientTables* tables, const ClientLoop& loop,
                                    NamespaceInfo opened) {
  TERRACE_RETURN_IF_ERROR(loop.check_usable());
  const Info info = std::make_shared<const NamespaceInfo>(std::move(opened));
  if (tables->config.open_without_node && !tables->nodes.check_any_reachable().ok())
    return tables->namespaces.add(info);
  const Nanos deadline = tables->clock.now() + tables->config.open_timeout;
  StatusOr<NamespaceId> ns = NamespaceId{};
  while (true) {
    ns = open_on_all(tables, info, deadline - tables->clock.now());
    if (ns.ok()) break;
    const StatusCode code = ns.status().code();
    if (tables->config.open_without_node && is_absent(code)) return tables->namespaces.add(info);
    // The session may have just ended, and the next one may be connecting.
    const bool session_gone =
        code == StatusCode::kUnavailable || code == StatusCode::kUnauthenticated;
    if (!session_gone || !tables->nodes.check_any_reachable().ok()) return ns.status();
    if (tables->clock.now() + kRetryPeriod >= deadline) return ns.status();
    pause_caller(kRetryPeriod);
    TERRACE_RETURN_IF_ERROR(loop.check_usable());
  }
  for (NodeSlot* const node : tables->nodes.slots()) {
    if (node->session->state() == NodeSession::State::idle) continue;
    if (!tables->namespaces.remote_id(*ns, node->index).ok())
      open_when_reachable(tables, node, info, *ns);
  }
  return ns;
}
}  // namespace terrace
