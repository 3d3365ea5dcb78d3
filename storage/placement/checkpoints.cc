#include "storage/placement/checkpoints.h"

#include "storage/dram/arena.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/write_back.h"

namespace terrace {

void Checkpoints::add(uint32_t id) {
  states_.grow_to(id + 1);
  states_[id] = State::current;
  write_later(id);
}

void Checkpoints::replace(uint32_t id) {
  if (state(id) != State::current || store_.index[id].retained) return;
  states_[id] = State::replaced;
  store_.policy->set_replaced(id, true);
  store_.metrics.checkpoints_replaced.add();
}

void Checkpoints::keep(uint32_t id) {
  if (replaced(id)) {
    store_.policy->set_replaced(id, false);
    write_later(id);
  }
  object_unlinked(id);
}

void Checkpoints::write_now(uint32_t id) {
  const IndexEntry& entry = store_.index[id];
  const bool has_begun = entry.queued || entry.has(IndexEntry::persisting) ||
                         entry.has(IndexEntry::on_nvme) || entry.has(IndexEntry::write_failed);
  if (writes_through() && !has_begun && !replaced(id)) store_.write_back->write_through(id);
}

void Checkpoints::object_used(uint32_t id) {
  if (replaced(id)) keep(id);
}

void Checkpoints::object_unlinked(uint32_t id) {
  if (id < states_.size()) states_[id] = State::ordinary;
}

bool Checkpoints::writes_through() const {
  return store_.config.write_through && store_.nvme->present() && !store_.closing();
}

void Checkpoints::write_later(uint32_t id) {
  if (!writes_through()) return;
  const Nanos due = store_.loop->now() + store_.config.checkpoint_write_delay;
  // So the other half of DRAM can leave without a write.
  const uint64_t bytes =
      store_.metrics.write_bytes[kDram].get() + store_.arena->capacity_bytes() / 2;
  waiting_.push_back({due, bytes, store_.index[id].generation, id});
  arm();
}

bool Checkpoints::first_is_due() const {
  return !waiting_.empty() &&
         (waiting_.front().due <= store_.loop->now() ||
          waiting_.front().due_bytes <= store_.metrics.write_bytes[kDram].get());
}

void Checkpoints::arm() {
  if (!waiting_.empty())
    store_.loop->arm(&timer_, first_is_due() ? store_.loop->now() : waiting_.front().due);
}

void Checkpoints::write_due() {
  constexpr size_t kPerTurn = 256;
  for (size_t i = 0; i < kPerTurn && first_is_due(); ++i) {
    const Waiting next = waiting_.front();
    waiting_.pop_front();
    if (store_.index.same(next.id, next.generation) != nullptr && !replaced(next.id))
      store_.write_back->write_or_defer(next.id);
  }
  arm();
}
}  // namespace terrace
