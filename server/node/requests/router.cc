#include "server/node/requests/router.h"

#include <optional>

#include "base/limits.h"
#include "base/loop/period.h"
#include "base/system/log.h"
#include "base/system/prng.h"
#include "proto/data.pb.h"
#include "proto/field_count.h"
#include "proto/outcome.h"
#include "server/node/cluster/link_reports.h"
#include "server/node/cluster/prompt_advisor.h"
#include "server/node/learning/prompt_observer.h"
#include "server/node/learning/prompt_used.h"
#include "server/node/requests/describe_op.h"
#include "server/node/requests/erase_op.h"
#include "server/node/requests/fetch_op.h"
#include "server/node/requests/list_op.h"
#include "server/node/requests/lookup.h"
#include "server/node/requests/put_op.h"
#include "server/node/requests/single_flight_op.h"
#include "server/node/requests/view_op.h"
#include "server/node/views/device_loan_table.h"
#include "server/node/views/view_table.h"

namespace terrace {
namespace {

constexpr Nanos kConnectTimeout = seconds(30);
constexpr Nanos kTokenCheckPeriod = milliseconds(500);
/// Clients of earlier releases return at once. So this limits how often they displace each other.
constexpr Nanos kDisplacedIdleMin = seconds(10);
/// A displaced client closes its session by itself. After this time, the node does.
constexpr Nanos kLeaveTimeout = milliseconds(500);

template <class T>
Status parse(const Message& message, T* into) {
  if (into->ParseFromArray(message.body.data(), static_cast<int>(message.body.size()))) {
    return ok_status();
  }
  return error(StatusCode::kInvalidArgument, "message kind " + std::to_string(message.kind) +
                                                 " of " + std::to_string(message.body.size()) +
                                                 " bytes does not parse");
}

/// Counts the repeated fields of a request before the parser allocates memory for them. 0: the
/// request has none.
Status check_repeated_fields(const Message& message, int field) {
  if (field == 0) return ok_status();
  const size_t count = count_fields(message.body, static_cast<uint32_t>(field));
  if (count <= kKeysPerRequestMax) return ok_status();
  return error(StatusCode::kInvalidArgument, "a request of " + std::to_string(count) +
                                                 " items; at most " +
                                                 std::to_string(kKeysPerRequestMax));
}

template <class Request>
constexpr int repeated_field() {
  if constexpr (std::is_same_v<Request, proto::FetchRequest>) {
    return proto::FetchRequest::kItemsFieldNumber;
  }
  return 0;
}

Status count_prompt_miss(ChunkStore* store, const Session& session,
                         const proto::PromptUsed& prompt) {
  std::vector<std::pair<NamespaceId, ChunkKey>> objects;
  for (const proto::PromptUsed::Missed& missed : prompt.missed()) {
    TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(missed.key(), 1));
    const Namespace* ns = session.find_namespace(missed.namespace_id());
    if (ns != nullptr && !keys.empty()) objects.emplace_back(ns->id, keys[0]);
  }
  if (!objects.empty()) store->count_miss_of_any(objects);
  return ok_status();
}

Status take_prompt_used(NodeContext* context, Session* session, const Message& message) {
  constexpr size_t kPartsMax = 1024;
  if (count_fields(message.body, proto::PromptUsed::kPartsFieldNumber) > kPartsMax) {
    return error(StatusCode::kInvalidArgument, "a prompt of more than 1024 parts");
  }
  if (count_fields(message.body, proto::PromptUsed::kMissedFieldNumber) > kKeysPerRequestMax) {
    return error(
        StatusCode::kInvalidArgument,
        "a prompt with more than " + std::to_string(kKeysPerRequestMax) + " missed objects");
  }
  proto::PromptUsed prompt;
  TERRACE_RETURN_IF_ERROR(parse(message, &prompt));
  TERRACE_RETURN_IF_ERROR(count_prompt_miss(context->store, *session, prompt));
  const auto tokens_of = [session](uint32_t id) -> std::optional<uint32_t> {
    const Namespace* opened = session->find_namespace(id);
    if (opened == nullptr) return std::nullopt;
    return opened->fingerprint.geometry.tokens_per_chunk;
  };
  TERRACE_RETURN_IF_ERROR(prompt_used(prompt, tokens_of, &session->account(), context->prompts));
  if (prompt.parts().empty()) return ok_status();
  const Namespace* ns = session->find_namespace(prompt.parts(0).namespace_id());
  if (ns == nullptr) return ok_status();
  context->advisor->note_parts(ns->id, prompt);
  context->advisor->note_request(ns->id, session->client_number(prompt.client()), prompt);
  return ok_status();
}

Status take_hints(NodeContext* context, const Session* session, const Message& message) {
  proto::AddHints hints;
  TERRACE_RETURN_IF_ERROR(parse(message, &hints));
  TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(hints.keys(), kKeysPerRequestMax));
  const Namespace* ns = session->find_namespace(hints.namespace_id());
  if (ns != nullptr) context->advisor->add_hints(ns->id, keys, NodeId{hints.holder()});
  return ok_status();
}

/// Keys of a namespace that this session has not opened are ignored, because the message is only a
/// hint.
Status take_touch(NodeContext* context, const Session* session, const Message& message) {
  proto::TouchKeys request;
  TERRACE_RETURN_IF_ERROR(parse(message, &request));
  TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(request.keys(), kKeysPerRequestMax));
  const Namespace* ns = session->find_namespace(request.namespace_id());
  if (ns == nullptr) return ok_status();
  context->store->touch(ns->id, keys);
  TERRACE_ASSIGN_OR_RETURN(const auto old, view_keys(request.replaced(), kKeysPerRequestMax));
  context->store->replaced(ns->id, old);
  TERRACE_ASSIGN_OR_RETURN(const auto claimed, view_keys(request.claimed(), kKeysPerRequestMax));
  context->store->claim(ns->id, claimed);
  TERRACE_ASSIGN_OR_RETURN(const auto answered, view_keys(request.answered(), 1));
  for (const ChunkKey& key : answered) {
    context->prompts->answered(ns->id, key, request.output_tokens());
  }
  return ok_status();
}

Status take_load_report(NodeContext* context, const Session* session, const Message& message) {
  proto::LoadReport report;
  TERRACE_RETURN_IF_ERROR(parse(message, &report));
  TERRACE_ASSIGN_OR_RETURN(const auto damaged, view_keys(report.damaged(), kKeysPerRequestMax));
  if (report.late_ms() > 0) {
    context->reports->late(session->link(), milliseconds(report.late_ms()), report.late_bytes());
  }
  if (report.recovered()) context->reports->recovered(session->link());
  const Namespace* ns = session->find_namespace(report.namespace_id());
  if (ns == nullptr || damaged.empty()) return ok_status();
  context->reports->damaged(session->link(), damaged.size());
  // The fault may be the client's or the network's, so the node checks before it drops.
  for (const ChunkKey& key : damaged) context->store->verify_soon(ns->id, key);
  return ok_status();
}

std::string text_of_bytes(std::span<const std::byte> bytes) {
  return {reinterpret_cast<const char*>(bytes.data()), bytes.size()};
}
}  // namespace

struct Router::Entry {
  Entry(std::unique_ptr<Session> s, std::function<void()> timed_out)
      : session(std::move(s)), timer(std::move(timed_out)) {}
  std::unique_ptr<Session> session;
  Timer timer;  // until the client connects, or leaves
  bool is_on_own_host = false;
  bool is_leaving = false;
  Nanos used_at{0};
  std::optional<std::list<Entry*>::iterator> rank;  // in displaceable_
};

Router::Router(NodeContext* context)
    : context_(context),
      revocations_(context->config->warm_restart == "off" ? ""
                                                          : context->config->store.data_directory) {
  if (!context->config->dev) end_revoked_sessions();
}

Router::~Router() {
  context_->loop->disarm(&token_timer_);
  TERRACE_CHECK(sessions_.empty());
}

StatusOr<Secret> Router::open_session(const SessionCaller& caller) {
  if (closed_ != nullptr) return error(StatusCode::kUnavailable, "node is shutting down");
  if (!context_->config->dev) end_revoked_sessions();
  if (revocations_.revoked(caller.token))
    return error(StatusCode::kUnauthenticated, "unknown token");
  if (!make_room(caller)) {
    context_->counters->sessions_refused.add();
    return error(StatusCode::kResourceExhausted,
                 "node has " + std::to_string(sessions_.size() - leaving_) + " sessions; at most " +
                     std::to_string(context_->config->sessions_max) + ": raise sessions_max");
  }
  Secret secret;
  secure_random(secret);
  const Key key = text_of_bytes(secret);
  auto entry = std::make_unique<Entry>(std::make_unique<Session>(context_, caller, secret),
                                       [this, key] { time_out(key); });
  entry->is_on_own_host = caller.is_on_own_host;
  context_->loop->arm(&entry->timer, context_->loop->now() + kConnectTimeout);
  sessions_.emplace(key, std::move(entry));
  context_->counters->sessions_opened.add();
  return secret;
}

/// An engine has no cache without the node of its host, so it displaces any session without work.
bool Router::make_room(const SessionCaller& caller) {
  if (sessions_.size() - leaving_ < context_->config->sessions_max) return true;
  const Nanos idle_min = caller.is_on_own_host ? Nanos(0) : kDisplacedIdleMin;
  for (Entry* const entry : displaceable_) {
    if (context_->loop->now() - entry->used_at < idle_min) return false;
    const Session& session = *entry->session;
    if (!session.connected() || session.operations() > 0 || session.rights() > 0) continue;
    displace(entry);
    return true;
  }
  return false;
}

void Router::displace(Entry* entry) {
  displaceable_.erase(*entry->rank);
  entry->rank.reset();
  entry->is_leaving = true;
  ++leaving_;
  context_->counters->sessions_displaced.add();
  // If the message is lost, the timer ends the session.
  (void)context_->transport->send_message(
      entry->session->peer(), {static_cast<uint16_t>(MessageKind::leave_request), 0, {}});
  context_->loop->arm(&entry->timer, context_->loop->now() + kLeaveTimeout);
}

void Router::time_out(const Key& key) {
  const Session& session = *sessions_.at(key)->session;
  if (!session.was_connected()) return remove(key);
  if (!session.connected()) return;
  context_->transport->close_peer(
      session.peer(), error(StatusCode::kResourceExhausted, "the node has too many sessions"));
}

void Router::note_use(Entry* entry) {
  if (!entry->rank) return;
  entry->used_at = context_->loop->now();
  displaceable_.splice(displaceable_.end(), displaceable_, *entry->rank);
}

void Router::end_revoked_sessions() {
  context_->loop->arm(&token_timer_, next_period_start(context_->loop->now(), kTokenCheckPeriod));
  if (context_->store->stale_slabs() == 0) revocations_.renewed();
  if (!revocations_.follow(context_->credentials->tokens())) return;
  std::vector<Key> revoked;
  for (const auto& [key, entry] : sessions_) {
    if (revocations_.revoked(entry->session->token())) revoked.push_back(key);
  }
  for (const Key& key : revoked) {
    const Session& session = *sessions_.at(key)->session;
    context_->counters->sessions_revoked.add();
    log_info("event=session_revoked client=\"{}\" tenant=\"{}\"", session.client(),
             session.tenant());
    if (!session.was_connected()) {
      remove(key);
    } else if (session.connected()) {
      context_->transport->close_peer(session.peer(),
                                      error(StatusCode::kUnauthenticated, "the token was removed"));
    }
  }
  for (const std::string& tenant : revocations_.take_exposed()) {
    context_->store->renew_slabs(context_->namespaces->domain_of(tenant));
  }
}

Session* Router::find_session(std::span<const std::byte> secret) {
  const auto found = sessions_.find(text_of_bytes(secret));
  return found == sessions_.end() ? nullptr : found->second->session.get();
}

const Session* Router::session_of(PeerId peer) const {
  const auto found = by_peer_.find(static_cast<uint64_t>(peer));
  return found == by_peer_.end() ? nullptr : sessions_.at(found->second)->session.get();
}

bool Router::expects(std::span<const std::byte, 16> secret) {
  const Session* session = find_session(secret);
  return session != nullptr && !session->was_connected();
}

void Router::close(Op* op) {
  closed_ = op;
  std::vector<Key> never_connected;
  for (const auto& [key, entry] : sessions_) {
    if (!entry->session->was_connected() && entry->timer.armed()) never_connected.push_back(key);
  }
  for (const Key& key : never_connected) remove(key);
  if (sessions_.empty() && closed_ != nullptr) {
    context_->loop->defer(std::exchange(closed_, nullptr), ok_status());
  }
}

void Router::remove(const Key& key) {
  const auto found = sessions_.find(key);
  if (found == sessions_.end()) return;
  // This may run inside the entry's own timer, so the entry is destroyed on a later turn.
  const std::shared_ptr<Entry> gone = std::move(found->second);
  sessions_.erase(found);
  if (gone->rank) displaceable_.erase(*gone->rank);
  if (gone->is_leaving) --leaving_;
  context_->loop->disarm(&gone->timer);
  context_->loop->defer([gone] {});
  if (sessions_.empty() && closed_ != nullptr) {
    context_->loop->defer(std::exchange(closed_, nullptr), ok_status());
  }
}

void Router::on_peer(PeerId peer, std::span<const std::byte, 16> secret) {
  const Key key = text_of_bytes(secret);
  const auto found = sessions_.find(key);
  if (found == sessions_.end() || found->second->session->was_connected()) {
    context_->counters->protocol_errors.add();
    return context_->transport->close_peer(
        peer, error(StatusCode::kUnauthenticated, "unknown or used session secret"));
  }
  Entry* const entry = found->second.get();
  context_->loop->disarm(&entry->timer);
  Session& session = *entry->session;
  session.connected_as(peer);
  if (!entry->is_on_own_host && kind_of(peer) != TransportKind::shm) {
    entry->rank = displaceable_.insert(displaceable_.end(), entry);
    note_use(entry);
  }
  if (kind_of(peer) == TransportKind::shm)
    revocations_.note_mapping(session.token(), session.tenant());
  by_peer_[static_cast<uint64_t>(peer)] = key;
}

void Router::on_message(PeerId peer, const Message& message) {
  const auto found = by_peer_.find(static_cast<uint64_t>(peer));
  if (found == by_peer_.end()) return;  // the connection is being closed
  Entry* const entry = sessions_.at(found->second).get();
  note_use(entry);
  Session* session = entry->session.get();
  const Status status = dispatch(session, message);
  if (status.ok()) return;
  context_->counters->protocol_errors.add();
  errors_log_.warning("event=protocol_error client=\"{}\" tenant=\"{}\" error=\"{}\"",
                      session->client(), session->tenant(), status);
  context_->transport->close_peer(peer, status);
}

/// Handles requests that may take more than one turn: parses the request, creates the operation and
/// starts it. An error becomes a reply of type `Reply`.
template <class Request, class Reply, class Create>
Status Router::start_operation(Session* session, const Message& message, MessageKind reply_kind,
                               Create create) {
  Status status = check_repeated_fields(message, repeated_field<Request>());
  if (status.ok()) {
    google::protobuf::Arena memory;  // frees hundreds of items at once
    Request& request = *Request::default_instance().New(&memory);
    TERRACE_RETURN_IF_ERROR(parse(message, &request));
    auto operation = create(context_, session, message.tag, request);
    status = operation.ok() ? session->start(*std::move(operation)) : std::move(operation).status();
  }
  if (!status.ok()) {
    Reply reply;
    set_outcome(&reply, status);
    session->reply(reply_kind, message.tag, reply);
  }
  return ok_status();
}

Status Router::dispatch(Session* session, const Message& message) {
  switch (static_cast<MessageKind>(message.kind)) {
    case MessageKind::fetch_request:
      return start_operation<proto::FetchRequest, proto::FetchReply>(
          session, message, MessageKind::fetch_reply, FetchOp::create);
    case MessageKind::put_request:
      return start_operation<proto::PutRequest, proto::PutAdmission>(
          session, message, MessageKind::put_admission, PutOp::create);
    case MessageKind::erase_request:
      return start_operation<proto::EraseRequest, proto::EraseReply>(
          session, message, MessageKind::erase_reply, EraseOp::create);
    case MessageKind::view_request:
      return start_operation<proto::ViewRequest, proto::ViewReply>(
          session, message, MessageKind::view_reply, ViewOp::create);
    case MessageKind::generate_request:
      return start_operation<proto::GenerateRequest, proto::GenerateReply>(
          session, message, MessageKind::generate_reply, SingleFlightOp::create);
    case MessageKind::list_request:
      return start_operation<proto::ListRequest, proto::ListReply>(
          session, message, MessageKind::list_reply, ListOp::create);
    case MessageKind::describe_request:
      return start_operation<proto::DescribeRequest, proto::DescribeReply>(
          session, message, MessageKind::describe_reply, DescribeOp::create);
    case MessageKind::prefetch_request:
      return start_operation<proto::PrefetchRequest, proto::PrefetchReply>(
          session, message, MessageKind::prefetch_reply, create_prefetch_op);
    case MessageKind::prompt_used:
      return take_prompt_used(context_, session, message);
    case MessageKind::add_hints:
      return take_hints(context_, session, message);
    case MessageKind::load_report:
      return take_load_report(context_, session, message);
    default:
      return dispatch_quick(session, message);
  }
}

/// Handles the release of leases, rights, views and device memory. These messages have no reply.
Status Router::dispatch_release(Session* session, const Message& message) {
  switch (static_cast<MessageKind>(message.kind)) {
    case MessageKind::release_lease: {
      proto::ReleaseLease request;
      TERRACE_RETURN_IF_ERROR(parse(message, &request));
      session->leases().release(request.lease());
      return ok_status();
    }
    case MessageKind::release_right: {
      proto::ReleaseRight request;
      TERRACE_RETURN_IF_ERROR(parse(message, &request));
      session->release_right(request.right());
      return ok_status();
    }
    case MessageKind::release_views: {
      proto::ReleaseViews request;
      TERRACE_RETURN_IF_ERROR(parse(message, &request));
      TERRACE_ASSIGN_OR_RETURN(const auto ids, unpack_ids(request.ids(), kKeysPerRequestMax));
      if (context_->views == nullptr) return ok_status();
      for (const uint64_t id : ids) context_->views->release(session->peer(), id);
      return ok_status();
    }
    case MessageKind::give_back_device: {
      proto::DeviceLoan loan;
      TERRACE_RETURN_IF_ERROR(parse(message, &loan));
      if (context_->device_loans != nullptr)
        context_->device_loans->returned(session->peer(), loan.id());
      return ok_status();
    }
    default:
      return ok_status();
  }
}

Status Router::dispatch_quick(Session* session, const Message& message) {
  const Nanos started = context_->loop->now();
  const auto count = [&](OpKind kind, int32_t code) {
    const auto took = std::chrono::duration_cast<microseconds>(context_->loop->now() - started);
    context_->counters->finished(kind, status_code_of(code), static_cast<uint64_t>(took.count()));
  };
  switch (static_cast<MessageKind>(message.kind)) {
    case MessageKind::lookup_request: {
      proto::LookupRequest request;
      TERRACE_RETURN_IF_ERROR(parse(message, &request));
      const proto::LookupReply reply = lookup(context_, session, request);
      session->reply(MessageKind::lookup_reply, message.tag, reply);
      count(OpKind::lookup, reply.outcome().code());
      return ok_status();
    }
    case MessageKind::match_request: {
      proto::MatchReply reply;
      const Status parts = check_repeated_fields(message, proto::MatchRequest::kGroupsFieldNumber);
      if (parts.ok()) {
        proto::MatchRequest request;
        TERRACE_RETURN_IF_ERROR(parse(message, &request));
        reply = match_prefix(context_, session, request);
      } else {
        set_outcome(&reply, parts);
      }
      session->reply(MessageKind::match_reply, message.tag, reply);
      count(OpKind::match, reply.outcome().code());
      return ok_status();
    }
    case MessageKind::put_source: {
      proto::PutSource source;
      TERRACE_RETURN_IF_ERROR(parse(message, &source));
      // If the put has ended already, its reply is on the way.
      auto* put = dynamic_cast<PutOp*>(session->find_operation(message.tag));
      if (put != nullptr) put->source_ready(source);
      return ok_status();
    }
    case MessageKind::touch_keys:
      return take_touch(context_, session, message);
    case MessageKind::cancel_request:
      if (Operation* operation = session->find_operation(message.tag)) {
        operation->cancel(StatusCode::kCancelled);
      }
      return ok_status();
    case MessageKind::release_lease:
    case MessageKind::release_right:
    case MessageKind::release_views:
    case MessageKind::give_back_device:
      return dispatch_release(session, message);
    default:
      return error(StatusCode::kInvalidArgument,
                   "message kind " + std::to_string(message.kind) + " is not a request");
  }
}

bool Router::accept_write(PeerId, const IncomingWrite&, std::vector<uint32_t>*) {
  return false;  // only the node moves data
}
void Router::on_write(PeerId, const IncomingWrite&) {}
Status Router::accept_read(PeerId, uint64_t, std::span<const RemoteSpan>) {
  return error(StatusCode::kPermissionDenied, "clients do not read a node's memory");
}

void Router::on_peer_closed(PeerId peer, const Status& why) {
  const auto found = by_peer_.find(static_cast<uint64_t>(peer));
  if (found == by_peer_.end()) return;
  const Key key = found->second;
  by_peer_.erase(found);
  if (context_->views != nullptr) context_->views->peer_closed(peer);
  if (context_->device_loans != nullptr) context_->device_loans->peer_closed(peer);
  log_at(LogLevel::debug, "event=session_closed why=\"{}\"", why);
  sessions_.at(key)->session->disconnected([this, key] { remove(key); });
}
}  // namespace terrace
