#include "server/node/requests/session.h"

#include <google/protobuf/message_lite.h>

#include <algorithm>

#include "base/system/log.h"
#include "server/node/cluster/link_reports.h"

namespace terrace {
namespace {

/// Stores may use six eighths of the node's operations and prefetches seven eighths, so that an
/// overloaded node still serves loads, for which engines wait.
uint64_t operations_max(OpPriority priority, uint64_t operations) {
  constexpr std::array<uint64_t, kPriorities> kEighths{8, 7, 6};
  return std::max<uint64_t>(1, operations * kEighths[static_cast<size_t>(priority)] / 8);
}
}  // namespace

const char* name_of(OpKind kind) {
  switch (kind) {
    case OpKind::lookup:
      return "lookup";
    case OpKind::match:
      return "match_prefix";
    case OpKind::fetch:
      return "fetch";
    case OpKind::put:
      return "put";
    case OpKind::erase:
      return "erase";
    case OpKind::list:
      return "list";
    case OpKind::view:
      return "view";
    case OpKind::generate:
      return "generate";
    case OpKind::describe:
      return "describe";
    case OpKind::prefetch:
      return "prefetch";
  }
  return "unknown";
}

Operation::Operation(NodeContext* context, Session* session, OpKind kind, OpPriority priority,
                     uint64_t tag)
    : context_(context),
      session_(session),
      kind_(kind),
      priority_(priority),
      tag_(tag),
      started_(context->loop->now()),
      deadline_([this] { cancel(StatusCode::kDeadlineExceeded); }) {}

Operation::~Operation() {
  context_->loop->disarm(&deadline_);
}

void Operation::arm_deadline(uint32_t deadline_ms) {
  const Nanos longest = context_->config->operation_deadline_max;
  const Nanos asked = milliseconds(deadline_ms);
  const Nanos deadline = deadline_ms == 0 ? longest : std::min(asked, longest);
  context_->loop->arm(&deadline_, context_->loop->now() + deadline);
}

void Operation::reply(MessageKind kind, const google::protobuf::MessageLite& body) {
  session_->reply(kind, tag_, body);
}

void Operation::finished(StatusCode code) {
  context_->loop->disarm(&deadline_);
  const auto took = std::chrono::duration_cast<microseconds>(context_->loop->now() - started_);
  context_->counters->finished(kind_, code, static_cast<uint64_t>(took.count()));
  session_->operation_finished(tag_);
}

Nanos Operation::waited() const {
  return priority_ == OpPriority::load ? age() : Nanos(0);
}

void Operation::note_stop(DelayCause cause, uint32_t deadline_ms) {
  if (waited() < LinkReports::kLateMin) return;
  // The client's timer may end the load a moment before the node's. The shared tier gets half.
  const double share = cause == DelayCause::shared_tier ? 0.45 : 0.9;
  // A view carries no deadline, so every long wait counts.
  const bool expired = waited() >= share * milliseconds(deadline_ms);
  context_->reports->load_stopped(session_->link(), cause, expired);
}

uint64_t NodeContext::pinned_quota() const {
  if (config->namespace_pinned_bytes_max != 0) return config->namespace_pinned_bytes_max;
  return std::max(store->tier_use(Tier::dram).capacity, store->tier_use(Tier::nvme).capacity) / 8;
}

Session::Session(NodeContext* context, SessionCaller caller, const Secret& secret)
    : context_(context),
      caller_(std::move(caller)),
      link_(caller_.tenant, caller_.host),
      secret_(secret),
      leases_(context->loop, kLeasesPerSessionMax, &context->counters->leases),
      account_(&context->counters->accounts, &context->loop->clock(), caller_.tenant,
               caller_.name) {
  context_->counters->sessions.add();
}

Session::~Session() {
  TERRACE_CHECK(operations_.empty());
  context_->counters->sessions.sub();
}

void Session::connected_as(PeerId peer) {
  peer_ = peer;
  connected_ = true;
  was_connected_ = true;
}

const Namespace* Session::find_namespace(uint32_t id) const {
  const auto found = namespaces_.find(id);
  return found == namespaces_.end() ? nullptr : found->second.get();
}

StatusOr<const Namespace*> Session::opened_namespace(uint32_t id) const {
  const Namespace* const ns = find_namespace(id);
  if (ns != nullptr) return ns;
  return error(StatusCode::kPermissionDenied,
               "namespace " + std::to_string(id) + " was not opened by this session");
}

void Session::add_namespace(std::shared_ptr<const Namespace> ns) {
  domain_ = ns->domain;
  namespaces_.emplace(static_cast<uint32_t>(ns->id), std::move(ns));
}

void Session::reply(MessageKind kind, uint64_t tag, const google::protobuf::MessageLite& body) {
  if (!connected_) return;
  const std::string bytes = body.SerializeAsString();
  const Message message{static_cast<uint16_t>(kind), tag,
                        std::as_bytes(std::span(bytes.data(), bytes.size())), is_urgent(kind)};
  const Status sent = context_->transport->send_message(peer_, message);
  // A client that does not read its replies cannot be served.
  if (sent.code() == StatusCode::kResourceExhausted) context_->transport->close_peer(peer_, sent);
}

Status Session::start(std::unique_ptr<Operation> operation) {
  if (context_->draining) return error(StatusCode::kUnavailable, "node is shutting down");
  if (operations_.contains(operation->tag())) {
    return error(StatusCode::kInvalidArgument,
                 "operation " + std::to_string(operation->tag()) + " is running already");
  }
  const OpPriority priority = operation->priority();
  const uint64_t in_flight = context_->counters->operations_in_flight.get();
  const uint64_t limit = operations_max(priority, context_->config->operations_in_flight_max);
  if (operations_.size() >= kOperationsPerSessionMax || in_flight >= limit) {
    context_->counters->overload_refusals[static_cast<size_t>(priority)].add();
    return error(StatusCode::kResourceExhausted,
                 "overloaded: " + std::to_string(operations_.size()) +
                     " operations of this session (at most " +
                     std::to_string(kOperationsPerSessionMax) + "), " + std::to_string(in_flight) +
                     " of the node in flight (at most " + std::to_string(limit) + " for a " +
                     name_of(priority) + ")");
  }
  Operation* started = operation.get();
  operations_.emplace(started->tag(), std::move(operation));
  context_->counters->operations_in_flight.add();
  started->start();
  return ok_status();
}

Operation* Session::find_operation(uint64_t tag) {
  const auto found = operations_.find(tag);
  return found == operations_.end() ? nullptr : found->second.get();
}

void Session::operation_finished(uint64_t tag) {
  const auto found = operations_.find(tag);
  TERRACE_CHECK(found != operations_.end());
  context_->counters->operations_in_flight.sub();
  // The operation is still on the stack, so it is destroyed on a later turn.
  std::shared_ptr<Operation> gone = std::move(found->second);
  operations_.erase(found);
  context_->loop->defer([this, gone = std::move(gone)]() mutable {
    gone.reset();
    if (operations_.empty() && idle_) std::exchange(idle_, nullptr)();
  });
}

void Session::disconnected(std::function<void()> idle) {
  connected_ = false;
  if (operations_.empty()) {
    // Deferred, so that operations that finished on this turn are destroyed before the session.
    context_->loop->defer([idle = std::move(idle)] { idle(); });
    return;
  }
  idle_ = std::move(idle);
  std::vector<Operation*> running;
  for (auto& [tag, operation] : operations_) running.push_back(operation.get());
  for (Operation* operation : running) operation->cancel(StatusCode::kUnavailable);
}
}  // namespace terrace
