#include "client/ops/operations.h"

#include <algorithm>

#include "client/ops/request_op.h"
#include "proto/data.pb.h"

namespace terrace {
namespace {

// Ids of parts have this bit, which no engine's operation has.
constexpr uint64_t kPartBit = uint64_t{1} << 63;
constexpr size_t kUnsentMax = 256;  // messages that wait for one node's session
// A load that has failed is late only if it had this time, and its node delivered less than this.
// Otherwise its deadline was too short for its size.
constexpr Nanos kLateLoadMin = milliseconds(200);
constexpr double kSlowBytesPerS = 250e6;

Status out_of_reach() {
  return error(StatusCode::kFailedPrecondition, "its session does not reach the device's memory");
}

Status no_session(const NodeSession& session) {
  const std::string& why = session.watch().failure();
  return error(StatusCode::kUnavailable,
               "node " + session.endpoint() + " does not answer" + (why.empty() ? "" : ": " + why));
}

/// Replaces the client's namespace id in each entry by the node's. False: the node lacks one.
template <class Entries>
bool set_remote_ids(const OpenedNamespaces& namespaces, uint32_t node, Entries* entries) {
  for (auto& entry : *entries) {
    const auto remote_id = namespaces.remote_id(NamespaceId{entry.namespace_id()}, node);
    if (!remote_id.ok()) return false;
    entry.set_namespace_id(*remote_id);
  }
  return true;
}
}  // namespace

Operations::Operations(Parts parts)
    : parts_(std::move(parts)),
      grants_(parts_.loop, parts_.accelerator, links_),
      put_credits_(parts_.loop, [this](OpId id) {
        ClientOp* const op = find(id);
        if (op != nullptr) op->on_credit();
        return op != nullptr;
      }) {}

Operations::~Operations() {
  TERRACE_CHECK(live_.empty());
}

void Operations::slot_added(NodeSession* session) {
  links_.add(session);
  put_credits_.add_node();
  delivered_.emplace_back();
  parts_.measurements->grow_to(links_.count());
}

ClientOp* Operations::find(OpId op) {
  const auto found = live_.find(static_cast<uint64_t>(op));
  return found == live_.end() ? nullptr : found->second.get();
}

const Operations::TagOwner* Operations::find_tag(uint32_t node, uint64_t tag) {
  const auto found = tags_.find(tag);
  // A node must not answer a request that went to another node.
  if (found == tags_.end() || found->second.op->head.node != node) return nullptr;
  return &found->second;
}

void Operations::submit(std::unique_ptr<ClientOp> owned) {
  ClientOp* const op = owned.get();
  NodeSession& session = links_.session(op->head.node);
  session.begin_use();
  live_.emplace(static_cast<uint64_t>(op->head.id), std::move(owned));
  op->adopt(this);
  if (closed_) return op->end(error(StatusCode::kCancelled, "client closed"));
  switch (session.state()) {
    case NodeSession::State::up:
      return start(op);
    case NodeSession::State::connecting:
      return;  // session_up() starts it
    case NodeSession::State::idle:
    case NodeSession::State::skipped:
    case NodeSession::State::closed:
      return op->end(no_session(session));
  }
}

void Operations::start(ClientOp* op) {
  const StatusOr<uint32_t> ns = parts_.namespaces->remote_id(op->head.ns, op->head.node);
  if (!ns.ok()) return op->end(ns.status());
  NodeSession& session = links_.session(op->head.node);
  session.update_reach();
  if (op->uses_device_memory() && !session.reaches_device()) return op->end(out_of_reach());
  op->head.node_bytes = delivered_[op->head.node].bytes;
  op->start(*ns);
}

std::vector<ClientOp*> Operations::all(bool started, std::optional<uint32_t> node) {
  std::vector<ClientOp*> ops;
  for (auto& [id, op] : live_) {
    if (op->started() == started && node.value_or(op->head.node) == op->head.node) {
      ops.push_back(op.get());
    }
  }
  // Oldest first, because the order of the map means nothing.
  std::sort(ops.begin(), ops.end(), [](const ClientOp* a, const ClientOp* b) {
    return a->head.submitted < b->head.submitted;
  });
  return ops;
}

OpId Operations::submit_part(std::unique_ptr<ClientOp> op, const ClientOp::Head& head,
                             std::function<void(Completion)> done) {
  op->head = head;
  const OpId id = op->head.id = OpId{kPartBit | next_part_++};
  op->on_done = std::move(done);
  submit(std::move(op));
  return id;
}

void Operations::end(OpId id, const Status& why) {
  if (ClientOp* op = find(id)) op->end(why);
}

void Operations::source_ready(OpId id, uint32_t item, uint32_t first, uint32_t count) {
  if (ClientOp* op = find(id)) op->source_ready(item, first, count);
}

void Operations::when_up(uint32_t node, std::function<void()> send) {
  NodeSession& session = links_.session(node);
  session.begin_use();
  session.end_use();
  if (session.up() && session.takes_prompts()) return send();
  if (session.state() != NodeSession::State::connecting) return;
  if (unsent_[node].size() < kUnsentMax) unsent_[node].push_back(std::move(send));
}

void Operations::send_holder_hint(NamespaceId ns, uint32_t node, std::span<const ChunkKey> keys,
                                  NodeId holder) {
  proto::AddHints body;
  body.set_keys(pack_keys(keys));
  body.set_holder(static_cast<uint64_t>(holder));
  when_up(node,
          [this, ns, node, body]() mutable { send_hint(ns, node, MessageKind::add_hints, &body); });
}

void Operations::send_prompt_used(uint32_t node, proto::PromptUsed message) {
  when_up(node, [this, node, message = std::move(message)]() mutable {
    if (!set_remote_ids(*parts_.namespaces, node, message.mutable_parts())) return;
    if (!set_remote_ids(*parts_.namespaces, node, message.mutable_missed())) {
      message.clear_missed();  // the node still learns from the prompt
    }
    links_.send_hint(node, MessageKind::prompt_used, message);
  });
}

void Operations::probe(NamespaceId ns, uint32_t node) {
  NodeSession& session = links_.session(node);
  if (session.awaits_answer()) return;
  const ChunkKey any;
  proto::LookupRequest request;
  request.set_keys(pack_keys({&any, 1}));
  request.set_uncounted(true);
  send_hint(ns, node, MessageKind::lookup_request, &request);
  session.expect_answer();
}

void Operations::close(std::function<void()> idle) {
  TERRACE_CHECK(!closed_);
  closed_ = true;
  idle_ = std::move(idle);
  for (const bool started : {true, false}) {
    for (ClientOp* op : all(started)) op->end(error(StatusCode::kCancelled, "client closed"));
  }
  if (live_.empty() && idle_) std::exchange(idle_, nullptr)();
}

uint64_t Operations::open_tag(ClientOp* op, uint32_t sub) {
  const uint64_t tag = next_tag_++;
  tags_[tag] = {op, sub};
  return tag;
}

void Operations::set_layers(const ClientOp& op, uint32_t layers) {
  if (op.on_layers) return op.on_layers(layers);
  parts_.completions->set_layers(op.head.id, layers);
}

void Operations::schedule_slices(OpId op) {
  if (std::find(slices_.begin(), slices_.end(), op) != slices_.end()) return;
  slices_.push_back(op);
  if (slices_.size() == 1) loop()->defer([this] { run_slice(); });
}

/// The first operation runs until it is done. If puts shared the time, all of them would end
/// together, and the connection would idle while the node makes them durable.
void Operations::run_slice() {
  ClientOp* op = find(slices_.front());
  if (op == nullptr || !op->slice()) slices_.pop_front();
  if (!slices_.empty()) loop()->defer([this] { run_slice(); });
}

void Operations::end_later(OpId id, Status why) {
  loop()->defer([this, id, why = std::move(why)] {
    if (ClientOp* op = find(id)) op->end(why);
  });
}

void Operations::finished(ClientOp* op, Completion completion) {
  const auto found = live_.find(static_cast<uint64_t>(op->head.id));
  TERRACE_CHECK(found != live_.end());
  // Its methods are still on the stack, so it is destroyed in the next turn.
  const std::shared_ptr<ClientOp> gone = std::move(found->second);
  live_.erase(found);
  loop()->defer([gone] {});
  measure(*op, completion);
  if (op->prefetches()) measure_prefetch(*op, &completion);
  links_.session(op->head.node).end_use();
  if (op->on_done) {
    loop()->defer([gone, result = std::make_shared<Completion>(std::move(completion))] {
      gone->on_done(std::move(*result));
    });
  } else {
    publish(std::move(completion));
  }
  if (live_.empty() && idle_) std::exchange(idle_, nullptr)();
}

void Operations::publish(Completion completion) {
  count(completion);
  parts_.completions->publish(std::move(completion));
}

void Operations::count(const Completion& completion) {
  ClientCounters& c = *parts_.counters;
  switch (completion.status.code()) {
    case StatusCode::kOk:
      return c.completed_ok.add();
    case StatusCode::kNotFound:  // not a failure; misses are counted per key
      return;
    case StatusCode::kDeadlineExceeded:
      return c.expired.add();
    case StatusCode::kCancelled:
      return c.cancelled.add();
    default:
      return c.failed.add();
  }
}

/// Whether the fetch expired without a byte, or ended early after its node was silent for most of
/// the time. A planned load cancels such a fetch long before its deadline.
bool Operations::waited_in_vain(const ClientOp& op, const Completion& completion) {
  const bool expired = completion.status.code() == StatusCode::kDeadlineExceeded;
  if (expired && completion.bytes == 0) return true;
  if (!expired && completion.status.code() != StatusCode::kCancelled) return false;
  return op.started() && loop()->now() - delivered_[op.head.node].at > completion.elapsed / 2;
}

/// Only loads that an engine waits for, because the node serves the others when it has time. Loads
/// at the same time share the link, so each one counts with all bytes that the node has delivered
/// meanwhile.
void Operations::measure(const ClientOp& op, const Completion& completion) {
  if (!op.fetches() || op.head.priority != Priority::load) return;
  const bool given_up = waited_in_vain(op, completion);
  judge_delivery(op, completion, given_up);
  TierBytes bytes = completion.tier_bytes;
  if (completion.bytes > 0) {
    const uint64_t all = delivered_[op.head.node].bytes - op.head.node_bytes;
    const double share = static_cast<double>(all) / static_cast<double>(completion.bytes);
    for (uint64_t& some : bytes) {
      some = static_cast<uint64_t>(static_cast<double>(some) * std::max(share, 1.0));
    }
  }
  parts_.measurements->add_load(op.head.node, bytes, given_up, completion.elapsed, loop()->now());
}

/// The load after a prefetch finds its objects in DRAM. So only the prefetch shows the speed of the
/// shared tier. Its bytes did not reach the client, so the completion loses them.
void Operations::measure_prefetch(const ClientOp& op, Completion* completion) {
  const TierBytes bytes = std::exchange(completion->tier_bytes, {});
  parts_.measurements->add_load(op.head.node, bytes, false, completion->elapsed, loop()->now());
}

void Operations::judge_delivery(const ClientOp& op, const Completion& completion, bool given_up) {
  if (!op.started() || closed_) return;
  NodeSession& session = links_.session(op.head.node);
  proto::LoadReport message;
  if (completion.status.ok()) {
    if (!session.end_slow(completion.bytes)) return;
    message.set_recovered(true);
    return report(op.head, std::move(message));
  }
  const bool expired = completion.status.code() == StatusCode::kDeadlineExceeded;
  if ((!expired && !given_up) || completion.elapsed < kLateLoadMin) return;
  // The node has answered in time that one of its tiers is late.
  if (expired && op.head.deadline - loop()->now() > completion.elapsed / 4) return;
  const auto bytes = static_cast<double>(delivered_[op.head.node].bytes - op.head.node_bytes);
  if (bytes >= kSlowBytesPerS * std::chrono::duration<double>(completion.elapsed).count()) return;
  session.set_slow(completion.bytes);
  message.set_late_bytes(completion.bytes);
  message.set_late_ms(static_cast<uint32_t>(completion.elapsed / milliseconds(1)));
  report(op.head, std::move(message));
}

void Operations::report_damage(const ClientOp::Head& head, std::span<const ChunkKey> keys) {
  proto::LoadReport message;
  message.set_damaged(pack_keys(keys));
  report(head, std::move(message));
}

void Operations::report(const ClientOp::Head& head, proto::LoadReport message) {
  if (!links_.session(head.node).takes_reports()) return;
  send_hint(head.ns, head.node, MessageKind::load_report, &message);
}

void Operations::on_peer(PeerId, std::span<const std::byte, 16>) {}  // the client does not listen

void Operations::on_message(PeerId peer, const Message& message) {
  const std::optional<uint32_t> node = links_.record_message_from(peer);
  if (!node) return;
  if (message.kind == static_cast<uint16_t>(MessageKind::leave_request)) {
    return links_.session(*node).leave();
  }
  const TagOwner* owner = find_tag(*node, message.tag);
  if (owner != nullptr) return owner->op->on_message(owner->sub, message);
  grants_.handle_unmatched(*node, message);
}

bool Operations::accept_write(PeerId peer, const IncomingWrite& write,
                              std::vector<uint32_t>* crc_runs) {
  const std::optional<uint32_t> node = links_.record_message_from(peer);
  if (!node) return false;
  const TagOwner* owner = find_tag(*node, write.tag);
  return owner != nullptr && owner->op->accept_write(write, crc_runs);
}

void Operations::on_write(PeerId peer, const IncomingWrite& write) {
  const std::optional<uint32_t> node = links_.record_message_from(peer);
  if (!node) return;
  delivered_[*node] = {delivered_[*node].bytes + write.bytes, loop()->now()};
  const TagOwner* owner = find_tag(*node, write.tag);
  if (owner != nullptr) owner->op->on_write(write);
}

Status Operations::accept_read(PeerId peer, uint64_t tag, std::span<const RemoteSpan> spans) {
  const std::optional<uint32_t> node = links_.record_message_from(peer);
  if (!node) return error(StatusCode::kUnavailable, "an old session");
  const TagOwner* owner = find_tag(*node, tag);
  if (owner == nullptr) {
    return error(StatusCode::kCancelled, "operation " + std::to_string(tag) + " has ended");
  }
  return owner->op->accept_read(owner->sub, spans);
}

void Operations::on_peer_closed(PeerId peer, const Status& why) {
  parts_.views->session_gone(peer);
  grants_.session_gone(peer);
  const std::optional<uint32_t> node = links_.node_of(peer);
  if (!node || !links_.session(*node).peer_closed(peer)) return;
  const Status lost =
      error(StatusCode::kUnavailable, "connection to the node lost: " + why.to_string());
  for (ClientOp* op : all(true, node)) op->end(lost, true);
}

void Operations::on_out_of_reach(PeerId peer, uint64_t tag) {
  const std::optional<uint32_t> node = links_.node_of(peer);
  if (!node) return;
  if (const TagOwner* owner = find_tag(*node, tag)) end_later(owner->op->head.id, out_of_reach());
}

void Operations::session_up(uint32_t node) {
  parts_.measurements->connected(node, links_.session(node).info().data_path);
  // Before the operations, so that the node hears of a prompt before it gets its blocks.
  if (auto unsent = unsent_.extract(node)) {
    for (std::function<void()>& send : unsent.mapped()) when_up(node, std::move(send));
  }
  for (ClientOp* op : all(false, node)) start(op);
}

void Operations::session_skipped(uint32_t node, const Status& why) {
  unsent_.erase(node);
  const Status skipped = error(StatusCode::kUnavailable, "node is skipped: " + why.to_string());
  for (ClientOp* op : all(false, node)) op->end(skipped);
}
}  // namespace terrace
