// Brings objects to DRAM, and sends none of their bytes. It counts neither as a use nor in the hit
// ratio.
#include <deque>
#include <optional>
#include <string>
#include <vector>

#include "base/limits.h"
#include "server/node/requests/fetch_op.h"

namespace terrace {
namespace {

class PrefetchOp final : public Operation {
 public:
  PrefetchOp(NodeContext* context, Session* session, uint64_t tag, NamespaceId ns,
             std::span<const ChunkKey> keys, uint32_t deadline_ms)
      : Operation(context, session, OpKind::prefetch, OpPriority::prefetch, tag),
        ns_(ns),
        deadline_ms_(deadline_ms),
        keys_(keys.begin(), keys.end()),
        codes_(keys.size()) {}
  void start() override;
  /// Replies at once. The objects that the store has got still arrive.
  void cancel(StatusCode why) override;

 private:
  /// Keys that the store has at a time, so that the requests of all clients take turns.
  static constexpr size_t kRunningMax = 16;
  static constexpr size_t kSharedRunningMax = 256;  // many objects share a request to that tier
  struct KeyOp final : Op {
    KeyOp(PrefetchOp* o, size_t i) : owner(o), index(i) {}
    void done(Status result) override { owner->key_done(index, result.code()); }
    PrefetchOp* const owner;
    const size_t index;
  };
  void key_done(size_t index, StatusCode code);
  uint64_t shared_bytes_read() const;
  void advance();
  void answer();

  const NamespaceId ns_;
  const uint32_t deadline_ms_;
  const std::vector<ChunkKey> keys_;
  std::vector<std::optional<StatusCode>> codes_;  // nullopt: not known yet
  std::deque<KeyOp> key_ops_;                     // of the first keys; they do not move
  size_t running_ = 0;
  TierMask sources_ = 0;  // the slowest tier that each key needed
  uint64_t shared_bytes_before_ = 0;
  bool answered_ = false;
  StatusCode cancelled_ = StatusCode::kOk;
};

void PrefetchOp::start() {
  arm_deadline(deadline_ms_);
  shared_bytes_before_ = shared_bytes_read();
  advance();
}

void PrefetchOp::cancel(StatusCode why) {
  if (answered_) return;
  cancelled_ = why;
  answer();
}

void PrefetchOp::key_done(size_t index, StatusCode code) {
  codes_[index] = code;
  --running_;
  advance();
}

uint64_t PrefetchOp::shared_bytes_read() const {
  return context_->store->metrics().read_bytes[static_cast<size_t>(Tier::shared)].get();
}

void PrefetchOp::advance() {
  while (!answered_ && key_ops_.size() < keys_.size()) {
    const size_t index = key_ops_.size();
    const std::optional<ObjectInfo> found = context_->store->find(ns_, keys_[index]);
    const bool is_shared = found && found->tiers == mask_of(Tier::shared);
    if (running_ >= (is_shared ? kSharedRunningMax : kRunningMax)) break;
    const bool is_on_nvme = found && !is_shared && (found->tiers & mask_of(Tier::dram)) == 0;
    if (is_shared) sources_ |= mask_of(Tier::shared);
    if (is_on_nvme) sources_ |= mask_of(Tier::nvme);
    const Status started =
        context_->store->prefetch(ns_, keys_[index], &key_ops_.emplace_back(this, index));
    if (started.ok()) {
      ++running_;
    } else {
      codes_[index] = started.code();
    }
  }
  if (running_ > 0) return;
  if (!answered_) answer();
  finished(cancelled_);
}

void PrefetchOp::answer() {
  answered_ = true;
  proto::PrefetchReply body;
  body.mutable_outcome()->set_code(0);
  for (const std::optional<StatusCode> code : codes_) {
    body.mutable_codes()->push_back(static_cast<char>(code.value_or(cancelled_)));
  }
  if (sources_ == mask_of(Tier::shared)) {
    body.set_shared_bytes(shared_bytes_read() - shared_bytes_before_);
  }
  reply(MessageKind::prefetch_reply, body);
}
}  // namespace

StatusOr<std::unique_ptr<Operation>> create_prefetch_op(NodeContext* context, Session* session,
                                                        uint64_t tag,
                                                        const proto::PrefetchRequest& request) {
  TERRACE_ASSIGN_OR_RETURN(const Namespace* ns, session->opened_namespace(request.namespace_id()));
  TERRACE_ASSIGN_OR_RETURN(const auto keys, view_keys(request.keys(), kKeysPerRequestMax));
  return std::unique_ptr<Operation>(
      std::make_unique<PrefetchOp>(context, session, tag, ns->id, keys, request.deadline_ms()));
}
}  // namespace terrace
