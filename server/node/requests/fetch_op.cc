#include "server/node/requests/fetch_op.h"

#include "base/bytes.h"
#include "base/cold_key.h"
#include "base/limits.h"
#include "proto/fetch_items.h"
#include "server/node/learning/prompt_observer.h"

namespace terrace {
namespace {

/// Whether the client's fragments are inside the object.
bool fits(const LayerSender::Item& item) {
  const auto& runs = item.map.runs();
  return runs.empty() || runs.back().end() <= item.reader.layout().logical_bytes();
}

/// A client asks for a cold part right after its hot part.
bool is_cold_part(std::span<const LayerSender::Item> items, size_t index) {
  return index > 0 && items[index].key == cold_key(items[index - 1].key);
}
}  // namespace

FetchOp::FetchOp(NodeContext* context, Session* session, OpPriority priority, uint64_t tag,
                 size_t items)
    : Operation(context, session, OpKind::fetch, priority, tag),
      items_(items),
      opener_(context, static_cast<uint64_t>(session->peer()) * kPriorities +
                           static_cast<uint64_t>(priority)),
      sent_(this) {}

StatusOr<std::unique_ptr<FetchOp>> FetchOp::create(NodeContext* context, Session* session,
                                                   uint64_t tag,
                                                   const proto::FetchRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  TERRACE_ASSIGN_OR_RETURN(std::vector<WantedObject> wanted, read_fetch_items(request));
  TERRACE_ASSIGN_OR_RETURN(const OpPriority priority, priority_of(request.priority()));
  auto op = std::unique_ptr<FetchOp>(new FetchOp(context, session, priority, tag, wanted.size()));
  op->ns_ = ns->id;
  op->deadline_ms_ = request.deadline_ms();
  op->uncounted_ = request.uncounted();
  op->announced_ = request.announced();
  if (request.by_object()) op->order_ = DeliveryOrder::by_object;
  op->frame_bytes_ = request.frame_bytes();
  op->lease_lost_ = request.lease() != 0 && !session->leases().holds(request.lease());
  for (size_t i = 0; i < wanted.size(); ++i) {
    op->items_[i].key = wanted[i].key;
    op->items_[i].map = std::move(wanted[i].map);
  }
  return op;
}

void FetchOp::start() {
  arm_deadline(deadline_ms_);
  std::vector<ObjectOpener::Item> wanted;
  wanted.reserve(items_.size());
  for (LayerSender::Item& item : items_) {
    item.reader.want_bytes(item.map.bytes());
    wanted.push_back({item.key, &item.reader, &item.code});
  }
  send_ = std::make_unique<LayerSender>(context_, *session_, priority(), tag(), items_, order_,
                                        frame_bytes_);
  send_->start([this](uint32_t item) { item_sent(item); }, [this] { queued(); }, &sent_);
  opener_.start(
      ns_, std::move(wanted), deadline_ms_, [this] { all_opened(); },
      [this](uint32_t item) { opened(item); });
  if (!all_opened_) send_->resume();
}

void FetchOp::opened(uint32_t index) {
  LayerSender::Item& item = items_[index];
  if (item.code == StatusCode::kNotFound && lease_lost_) item.code = StatusCode::kAborted;
  if (item.code == StatusCode::kOk && !fits(item)) item.code = StatusCode::kOutOfRange;
  send_->opened(index);
}

/// Counts the object and closes it while others are still being sent.
void FetchOp::item_sent(uint32_t index) {
  LayerSender::Item& item = items_[index];
  if (counts(item)) {
    const AskedNamespace& ns = session_->find_namespace(static_cast<uint32_t>(ns_))->asked;
    if (is_cold_part(items_, index)) {
      session_->account().served_cold_part(*item.tier);
    } else if (announced_) {
      session_->account().delivered(ns, {*item.tier, item.reader});
    } else {
      session_->account().served(ns, item.key, {*item.tier, item.reader});
    }
    ++served_;
  }
  item.reader.close();
}

void FetchOp::all_opened() {
  all_opened_ = true;
  if (cancelled_ == StatusCode::kOk) send_->resume();
  conclude();
}

void FetchOp::cancel(StatusCode why) {
  if (cancelled_ != StatusCode::kOk) return;
  // The client waits for every frame that the reply has counted, until its own deadline.
  if (answered_ && why == StatusCode::kDeadlineExceeded) return;
  cancelled_ = why;
  // The cause that takes most of the time is the likeliest one at any moment.
  const auto cause = send_->waits_for() ? send_->waits_for() : opener_.delay();
  if (cause && !answered_) note_stop(*cause, deadline_ms_);
  opener_.cancel(why);
  send_->cancel();
}

/// Replies beside the last frames, so that the client need not wait for another message. Over RDMA
/// the client may refuse a frame, so the result is not known yet.
void FetchOp::queued() {
  if (all_opened_ && kind_of(session_->peer()) != TransportKind::rdma) answer();
}

void FetchOp::sent() {
  all_sent_ = true;
  conclude();
}

void FetchOp::answer() {
  answered_ = true;
  if (const auto tier = opener_.delay(); tier && cancelled_ == StatusCode::kOk) {
    note_stop(*tier, deadline_ms_);
  }
  opener_.touch();
  proto::FetchReply reply_body;
  std::string codes;
  for (LayerSender::Item& item : items_) {
    StatusCode code = item.code;
    // A cancelled LayerSender does not report which items it left incomplete.
    if (code == StatusCode::kOk && cancelled_ != StatusCode::kOk) code = cancelled_;
    item.code = code;
    if (code == StatusCode::kNotFound && !uncounted_) context_->store->count_miss(ns_, item.key);
    codes += static_cast<char>(code);
    context_->counters->fetch_keys_by_code[static_cast<size_t>(code)].add();
  }
  ByteWriter tiers;
  for (const uint64_t bytes : send_->tier_bytes()) tiers.u64(bytes);
  reply_body.mutable_outcome()->set_code(static_cast<int32_t>(cancelled_));
  reply_body.set_codes(codes);
  reply_body.set_tier_bytes(tiers.take());
  reply_body.set_frames(send_->frames());
  reply(MessageKind::fetch_reply, reply_body);
}

/// Ends the operation once nothing is sent or opened any more.
void FetchOp::conclude() {
  if (!all_sent_ || !all_opened_) return;
  if (!answered_) answer();
  account();
  finished(cancelled_);
}

/// Of a fetch in several parts, the one with the object's first byte counts.
bool FetchOp::counts(const LayerSender::Item& item) const {
  return !uncounted_ && !item.map.runs().empty() && item.map.runs().front().offset == 0;
}

void FetchOp::account() {
  ClientAccount& account = session_->account();
  for (size_t t = 0; t < kTierCount; ++t) {
    account.sent(static_cast<Tier>(t), send_->tier_bytes()[t]);
    context_->counters->fetch_bytes_by_tier[t].add(send_->tier_bytes()[t]);
  }
  const AskedNamespace& ns = session_->find_namespace(static_cast<uint32_t>(ns_))->asked;
  AccessLog& accesses = context_->prompts->accesses();
  for (uint32_t i = 0; accesses.recording() && i < items_.size(); ++i) {
    accesses.add(ns, items_[i].key, {"fetch", name_of(items_[i].code), items_[i].tier, i});
  }
  if (uncounted_) return;
  for (size_t i = 0; i < items_.size(); ++i) {
    if (is_cold_part(items_, i)) continue;
    const LayerSender::Item& item = items_[i];
    const bool refused =
        item.code == StatusCode::kCancelled || item.code == StatusCode::kOutOfRange;
    if (counts(item) && !item.whole && !refused && !announced_) account.missed(ns, item.key);
  }
  account.load_ended(served_, waited());
}
}  // namespace terrace
