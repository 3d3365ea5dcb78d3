#include "server/node/requests/object_opener.h"

#include <algorithm>
#include <utility>

namespace terrace {

ObjectOpener::ObjectOpener(NodeContext* context, uint64_t owner, Purpose purpose)
    : context_(context),
      owner_(owner),
      purpose_(purpose),
      half_deadline_([this] {
        past_half_deadline_ = true;
        cancel_running(StatusCode::kDeadlineExceeded);
      }),
      next_turn_([this] {
        // Timers run at the end of a turn. What the first turn opened leaves at the beginning of
        // the next one, and must not wait for more.
        if (std::exchange(first_turn_, false)) {
          return context_->loop->arm(&next_turn_, context_->loop->now());
        }
        open_more();
        finish_when_done();
      }) {}

ObjectOpener::~ObjectOpener() {
  TERRACE_CHECK(running_ == 0);
  context_->loop->disarm(&half_deadline_);
  context_->loop->disarm(&next_turn_);
}

void ObjectOpener::start(NamespaceId ns, std::vector<Item> items, uint32_t deadline_ms,
                         std::function<void()> over, std::function<void(uint32_t item)> each) {
  ns_ = ns;
  items_ = std::move(items);
  over_ = std::move(over);
  each_ = std::move(each);
  if (items_.size() <= kResidentPerTurn) touch();
  if (deadline_ms > 0) {
    context_->loop->arm(&half_deadline_, context_->loop->now() + milliseconds(deadline_ms) / 2);
  }
  open_more();
  finish_when_done();
}

void ObjectOpener::cancel(StatusCode why) {
  if (cancelled_ != StatusCode::kOk) return;
  cancelled_ = why;
  late_tier_ = delay();
  cancel_running(why);
  finish_when_done();
}

DelayCause ObjectOpener::tier_of(size_t index) const {
  const std::optional<ObjectInfo> found = context_->store->find(ns_, items_[index].key);
  const bool is_local = found && (found->tiers & mask_of(Tier::nvme)) != 0;
  return is_local ? DelayCause::nvme : DelayCause::shared_tier;
}

std::optional<DelayCause> ObjectOpener::delay() const {
  const auto op = std::ranges::find_if(open_ops_, &OpenOp::running);
  return late_tier_ || op == open_ops_.end() ? late_tier_ : tier_of(op->index);
}

void ObjectOpener::cancel_running(StatusCode why) {
  for (size_t i = 0; i < next_; ++i) context_->store->cancel_open(items_[i].reader, why);
}

void ObjectOpener::open_more() {
  if (next_turn_.armed()) return;
  // With many objects, the client copies the first ones while the node opens the others.
  const bool first_of_many = next_ == 0 && items_.size() > kResidentPerTurn;
  const uint32_t resident_max = first_of_many ? kResidentPerTurn / 4 : kResidentPerTurn;
  uint32_t resident = 0;
  uint32_t shared = 0;
  while (cancelled_ == StatusCode::kOk && local_running_ < kLocalRunningMax &&
         next_ < items_.size()) {
    const Item& item = items_[next_];
    if (resident == resident_max || shared == kSharedPerTurn) {
      return context_->loop->arm(&next_turn_, context_->loop->now());
    }
    if (next_ % kPrefetched == 0) context_->store->will_open(ns_, keys(next_, kPrefetched));
    if (context_->store->open_resident(ns_, item.key, owner_, item.reader)) {
      ++resident;
      set_code(next_++, StatusCode::kOk);
      continue;
    }
    touch();
    if (purpose_ == Purpose::headers) item.reader->want_header_only();
    OpenOp* const op = &open_ops_.emplace_back(this, next_);
    const Status started = context_->store->open_reader(ns_, item.key, owner_, item.reader, op);
    if (started.ok()) {
      ++running_;
      op->running = true;
      op->is_local = !item.reader->waits_for_shared_tier();
      ++(op->is_local ? local_running_ : shared);
      if (past_half_deadline_)
        context_->store->cancel_open(item.reader, StatusCode::kDeadlineExceeded);
    } else {
      set_code(next_, started.code());
    }
    ++next_;
  }
}

std::vector<ChunkKey> ObjectOpener::keys(size_t first, size_t count_max) const {
  std::vector<ChunkKey> some(std::min(count_max, items_.size() - first));
  for (size_t i = 0; i < some.size(); ++i) some[i] = items_[first + i].key;
  return some;
}

void ObjectOpener::touch() {
  if (purpose_ == Purpose::headers || std::exchange(touched_, true)) return;
  const std::vector<ChunkKey> all = keys(0, items_.size());
  context_->store->will_find(ns_, all);
  context_->store->touch(ns_, all);
}

void ObjectOpener::opened(size_t index, StatusCode code) {
  --running_;
  if (code == StatusCode::kDeadlineExceeded && !late_tier_) late_tier_ = tier_of(index);
  set_code(index, code);
  open_more();
  finish_when_done();
}

void ObjectOpener::set_code(size_t index, StatusCode code) {
  *items_[index].code = code;
  if (each_) each_(static_cast<uint32_t>(index));
}

void ObjectOpener::finish_when_done() {
  if (running_ > 0 || !over_) return;
  if (cancelled_ == StatusCode::kOk && next_ < items_.size()) return;
  for (size_t i = next_; i < items_.size(); ++i) set_code(i, cancelled_);
  context_->loop->disarm(&half_deadline_);
  std::exchange(over_, nullptr)();
}
}  // namespace terrace
