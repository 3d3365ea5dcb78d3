#include "storage/placement/promoter.h"

#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/dram/arena.h"
#include "storage/placement/reclaimer.h"
#include "storage/placement/whole_read.h"

namespace terrace {

void Promoter::promote(uint32_t id, Then then) {
  IndexEntry& entry = store_.index[id];
  queue(id);
  if (entry.has(IndexEntry::moving_up)) {
    waiting_[id].push_back(std::move(then));
    return;
  }
  Status said = ok_status();
  if (entry.resident == kNoEntry) {
    said = error(StatusCode::kResourceExhausted,
                 std::to_string(queue_.size()) + " objects wait to be read into dram");
  }
  store_.later([then = std::move(then), said] { then(said); });
}

void Promoter::queue(uint32_t id) {
  IndexEntry& entry = store_.index[id];
  if (store_.closing() || entry.resident != kNoEntry || entry.has(IndexEntry::moving_up)) return;
  if (entry.has(IndexEntry::unlinked) || queue_.size() >= kQueueMax) return;
  entry.set(IndexEntry::moving_up);
  queue_.push_back({id, entry.generation});
  store_.later([this] { pump(); });
}

void Promoter::arrived(uint32_t id, const Status& result) {
  auto node = waiting_.extract(id);
  if (node.empty()) return;
  for (Then& then : node.mapped()) {
    store_.later([then = std::move(then), result] { then(result); });
  }
}

void Promoter::attach(uint32_t id, const std::shared_ptr<ArenaSpace>& space) {
  space->commit(store_.index[id].generation);
  store_.catalog->attach_dram(id, space);
  store_.metrics.promotions.add();
  if (const std::optional<uint32_t> hot = store_.catalog->hot_part_of(id)) queue(*hot);
}

void Promoter::stop() {
  queue_.clear();
  std::vector<uint32_t> ids;
  for (const auto& [id, thens] : waiting_) ids.push_back(id);
  for (const uint32_t id : ids) {
    arrived(id, error(StatusCode::kUnavailable, "the store is closing"));
  }
}

void Promoter::pump() {
  while (!queue_.empty() && running_ < kRunningMax) {
    const Item item = queue_.front();
    queue_.pop_front();
    IndexEntry* const entry = store_.index.same(item.id, item.generation);
    if (entry == nullptr) continue;
    if (entry->has(IndexEntry::on_nvme) && entry->resident == kNoEntry) {
      start(item.id);
    } else {
      entry->clear(IndexEntry::moving_up);
      arrived(item.id, entry->resident != kNoEntry ? ok_status() : StatusCode::kNotFound);
    }
  }
}

void Promoter::start(uint32_t id) {
  IndexEntry& entry = store_.index[id];
  const DomainId domain = store_.domains.of(entry.ns);
  store_.catalog->pin(id);  // first, so that making space does not evict this object
  const auto space = store_.reclaimer->dram_space(domain, entry.stored_bytes(), false);
  if (space == nullptr) {
    entry.clear(IndexEntry::moving_up);
    arrived(id, error(StatusCode::kResourceExhausted,
                      "no room in dram for " + std::to_string(entry.stored_bytes()) +
                          " bytes: " + store_.reclaimer->why_full(domain, entry.stored_bytes())));
    store_.catalog->unpin(id);
    return;
  }
  ++running_;
  read_whole(store_, id, space, IoPriority::background,
             [this, id, space](const Status& result) { end(id, space, result); });
}

void Promoter::end(uint32_t id, const std::shared_ptr<ArenaSpace>& space, const Status& result) {
  --running_;
  IndexEntry& entry = store_.index[id];
  entry.clear(IndexEntry::moving_up);
  arrived(id, result);
  if (result.ok() && !entry.has(IndexEntry::unlinked) && entry.resident == kNoEntry)
    attach(id, space);
  store_.catalog->unpin(id);
  pump();
}
}  // namespace terrace
