#include "server/node/control/record_service.h"

#include <grpcpp/support/sync_stream.h>

#include <algorithm>
#include <atomic>
#include <vector>

#include "base/system/salted_names.h"
#include "server/node/control/call_service.h"
#include "server/node/learning/prompt_observer.h"

namespace terrace {
namespace {
constexpr milliseconds kMessagePause{250};
constexpr size_t kBlocksPerMessage = 1 << 16;    // 640 KB; gRPC refuses messages above 4 MB
constexpr size_t kAccessesPerMessage = 1 << 13;  // 700 KB
constexpr int kRecordersMax = 4;                 // each occupies a thread

std::atomic<int> recorders{0};

struct Slot {
  Slot() : free(++recorders <= kRecordersMax) {}
  Slot(const Slot&) = delete;
  Slot& operator=(const Slot&) = delete;
  ~Slot() { --recorders; }
  const bool free;
};

/// How far a caller has read the logs, and how much was overwritten in them before that.
struct LogCursor {
  uint64_t request = RequestLog::kFromNow;
  uint64_t access = AccessLog::kFromNow;
  uint64_t lost_requests = 0;
  uint64_t lost_accesses = 0;
};

struct LogPart {
  std::vector<LoggedRequest> requests;
  std::vector<AccessRecord> accesses;
  LogCursor next;
  uint64_t left_out = 0;  // requests that were never in the log
};

/// On the loop.
LogPart read_logs(const NodeContext& context, LogCursor at, bool accesses) {
  PromptObserver& prompts = *context.prompts;
  LogPart part;
  part.requests =
      prompts.log().read(&at.request, kBlocksPerMessage, &at.lost_requests, context.loop->now());
  if (accesses) {
    part.accesses = prompts.accesses().read(&at.access, kAccessesPerMessage, &at.lost_accesses);
  }
  part.next = at;
  part.left_out = prompts.metrics().left_out.get();
  return part;
}

int64_t salted_session(int64_t session, SaltedNames* names) {
  return session < 0 ? -1 : static_cast<int64_t>(names->of(static_cast<uint64_t>(session)));
}

void pack(const LoggedRequest& logged, Nanos begun, SaltedNames* names,
          proto::RecordedRequests::Request* out) {
  const PromptUse& use = logged.prompt.use;
  const double since_s = use.time_s - std::chrono::duration<double>(begun).count();
  out->set_time_ms(since_s > 0 ? static_cast<uint64_t>(since_s * 1e3) : 0);
  out->set_namespace_(names->of(static_cast<uint64_t>(logged.prompt.ns)));
  for (const uint64_t name : logged.names) out->add_blocks(names->of(name));
  out->set_block_tokens(use.block_tokens);
  out->set_input_tokens(use.input_tokens);
  out->set_output_tokens(use.output_tokens);
  out->set_category(use.category);
  out->set_turn(use.turn);
  out->set_session(salted_session(use.session, names));
  out->set_usable(logged.prompt.found.usable);
  for (const uint32_t found : logged.prompt.found.by_tier) out->add_found(found);
}

void pack(const AccessRecord& record, Nanos begun, SaltedNames* names,
          proto::RecordedRequests::Access* out) {
  out->set_time_ms(static_cast<uint64_t>(std::max(record.at - begun, Nanos(0)) / milliseconds(1)));
  out->set_namespace_(names->of(static_cast<uint64_t>(record.ns)));
  out->set_block(names->of(record.name));
  out->set_category(record.tags.category);
  out->set_turn(record.tags.session < 0 ? -1 : int64_t{record.tags.turn});
  out->set_session(salted_session(record.tags.session, names));
  out->set_position(record.access.position);
  if (record.access.position > 0) out->set_parent(names->of(record.parent));
  out->set_tokens(record.tokens);
  out->set_kind(record.access.kind);
  if (record.access.tier) out->set_tier(name_of(*record.access.tier));
  out->set_outcome(record.access.outcome);
}
}  // namespace

Status record_requests(const NodeContext& context, const grpc::ServerContext& call,
                       const proto::RecordRequestsRequest& request,
                       grpc::ServerWriter<proto::RecordedRequests>* writer) {
  TERRACE_RETURN_IF_ERROR(authenticate_admin(context, call));
  const Slot slot;
  if (!slot.free) {
    return error(StatusCode::kResourceExhausted,
                 std::to_string(kRecordersMax) + " callers record this node already, the limit");
  }
  const Nanos begun = context.loop->now();
  SaltedNames names;
  LogCursor next;
  std::optional<uint64_t> left_out;  // when the call began
  while (!call.IsCancelled() && !context.draining) {
    TERRACE_RETURN_IF_ERROR(authenticate_admin(context, call));  // the token may be revoked
    auto read = on_loop(context.loop, [node = &context, next, accesses = request.accesses()] {
      return read_logs(*node, next, accesses);
    });
    if (!read.ok()) return read.status();
    next = read->next;
    if (!left_out) left_out = read->left_out;
    proto::RecordedRequests message;
    for (const LoggedRequest& each : read->requests) {
      pack(each, begun, &names, message.add_requests());
    }
    for (const AccessRecord& each : read->accesses) {
      pack(each, begun, &names, message.add_accesses());
    }
    message.set_lost_accesses(next.lost_accesses);
    message.set_lost(next.lost_requests + read->left_out - *left_out);
    if (!writer->Write(message)) break;
    if (read->requests.empty() && read->accesses.empty()) pause_call(kMessagePause);
  }
  return ok_status();
}
}  // namespace terrace
