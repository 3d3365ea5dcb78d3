#include "server/node/requests/describe_op.h"

#include <utility>

#include "base/limits.h"
#include "proto/retention_hints.h"
#include "proto/stored_position.h"

namespace terrace {
namespace {
/// Leaves room for the code and the framing of every object.
constexpr size_t kDescriptionsBytesMax = kBodyBytesMax - 16 * kKeysPerRequestMax;
}  // namespace

DescribeOp::DescribeOp(NodeContext* context, Session* session, uint64_t tag)
    : Operation(context, session, OpKind::describe, OpPriority::prefetch, tag),
      opener_(context,
              static_cast<uint64_t>(session->peer()) * kPriorities +
                  static_cast<uint64_t>(OpPriority::prefetch),
              ObjectOpener::Purpose::headers) {}

StatusOr<std::unique_ptr<DescribeOp>> DescribeOp::create(NodeContext* context, Session* session,
                                                         uint64_t tag,
                                                         const proto::DescribeRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(request.keys(), kKeysPerRequestMax));
  auto op = std::unique_ptr<DescribeOp>(new DescribeOp(context, session, tag));
  op->ns_ = ns->id;
  op->deadline_ms_ = request.deadline_ms();
  for (const ChunkKey& key : keys) op->items_.emplace_back().key = key;
  return op;
}

void DescribeOp::start() {
  arm_deadline(deadline_ms_);
  std::vector<ObjectOpener::Item> items;
  items.reserve(items_.size());
  for (Item& item : items_) {
    items.push_back({item.key, &item.reader, &item.code});
    reply_.add_objects();
  }
  const auto over = [this] {
    reply_.mutable_outcome()->set_code(0);
    reply(MessageKind::describe_reply, reply_);
    finished(StatusCode::kOk);
  };
  opener_.start(ns_, std::move(items), deadline_ms_, over, [this](uint32_t i) { opened(i); });
}

void DescribeOp::opened(uint32_t index) {
  Item& item = items_[index];
  proto::DescribeReply::Object* const out = reply_.mutable_objects(static_cast<int>(index));
  const StatusCode code = item.code == StatusCode::kOk ? describe(item, out) : item.code;
  out->set_code(static_cast<int32_t>(code));
  item.reader.close();
}

StatusCode DescribeOp::describe(const Item& item, proto::DescribeReply::Object* out) {
  const std::optional<ObjectTraits> found = context_->store->describe(ns_, item.key);
  if (!found) return StatusCode::kNotFound;
  proto::DescribeReply::Object object;
  object.set_sections(pack_sections(item.reader.header().sections));
  object.set_raw_key(item.reader.header().raw_key);
  object.set_recompute_us(found->worth.recompute_us);
  object.set_importance(found->worth.importance);
  if (!found->retention.plain()) pack_retention(found->retention, object.mutable_retention());
  if (found->parent) object.set_parent(pack_keys({&*found->parent, 1}));
  object.set_durability(static_cast<uint32_t>(found->durability));
  object.set_value(found->value);
  object.set_purge_stamp(found->purge_stamp);
  if (found->position.known()) pack_position(found->position, object.mutable_position());
  const size_t bytes = object.ByteSizeLong();
  if (reply_bytes_ + bytes > kDescriptionsBytesMax) return StatusCode::kResourceExhausted;
  reply_bytes_ += bytes;
  *out = std::move(object);
  return StatusCode::kOk;
}
}  // namespace terrace
