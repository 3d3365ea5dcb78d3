#include "server/node/control/event_service.h"

#include <algorithm>
#include <string>

#include "server/node/control/call_service.h"
#include "server/node/events/node_events.h"

namespace terrace {
namespace {
constexpr size_t kEventsPerReply = 1 << 14;  // 640 KiB
constexpr milliseconds kEventWaitMax{10'000};
/// Events collect for so long, so that a busy node answers a reader ten times a second.
constexpr milliseconds kEventPause{100};

void pack_events(const EventLogs::Part& part, const NamespaceTable& namespaces,
                 proto::ReadEventsReply* reply) {
  reply->set_gap(part.gap);
  reply->set_log(part.next.log);
  reply->set_sequence(part.next.sequence);
  if (part.changes.empty()) return;
  reply->set_events(part.changes.data(), part.changes.size() * sizeof(TierChange));
  auto& names = *reply->mutable_namespaces();
  for (const TierChange& change : part.changes) {
    const auto id = static_cast<uint32_t>(change.ns);
    if (names.count(id) > 0) continue;
    const std::shared_ptr<const Namespace> ns = namespaces.find(change.ns);
    names[id] = ns == nullptr ? std::string() : ns->name;  // it may have been dropped since
  }
}
}  // namespace

Status read_events(const NodeContext& context, const grpc::ServerContext& call,
                   const proto::ReadEventsRequest& request, proto::ReadEventsReply* reply) {
  std::string tenant;
  TERRACE_RETURN_IF_ERROR(authenticate(context, call, request.tenant(), &tenant));
  const EventCursor from{request.log(), request.sequence()};
  const Nanos until =
      context.loop->now() + std::min(milliseconds(request.wait_ms()), kEventWaitMax);
  for (size_t at_least = request.wait_ms() == 0 ? 1 : kEventsPerReply;; at_least = 1) {
    if (context.draining) return error(StatusCode::kUnavailable, "it is shutting down");
    TERRACE_RETURN_IF_ERROR(authenticate(context, call, tenant, &tenant));  // it may be revoked
    TERRACE_ASSIGN_OR_RETURN(
        const StatusOr<EventLogs::Part> part,
        on_loop(context.loop, [events = context.events, tenant, from, at_least] {
          return events->read(tenant, from, at_least, kEventsPerReply);
        }));
    if (!part.ok()) return part.status();
    const bool over = at_least == 1 && (context.loop->now() >= until || call.IsCancelled());
    if (part->next != from || over) {
      pack_events(*part, *context.namespaces, reply);
      return ok_status();
    }
    pause_call(std::clamp<Nanos>(until - context.loop->now(), Nanos(0), kEventPause));
  }
}
}  // namespace terrace
