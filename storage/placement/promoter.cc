#include "storage/placement/promoter.h"

#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/reclaimer.h"

namespace terrace {

struct Promoter::Promotion {
  uint32_t id = 0;  // pinned
  std::shared_ptr<ArenaSpace> space;
  std::unique_ptr<ArenaCheck> check;
  bool arrived = false;  // the device read succeeded; a later error means damaged bytes
  Tier from = Tier::nvme;
};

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
  auto promotion = std::make_shared<Promotion>();
  promotion->id = id;
  store_.catalog->pin(id);  // first, so that making space does not evict this object
  promotion->space = store_.reclaimer->dram_space(domain, entry.stored_bytes(), false);
  if (promotion->space == nullptr) {
    entry.clear(IndexEntry::moving_up);
    arrived(id, error(StatusCode::kResourceExhausted,
                      "no room in dram for " + std::to_string(entry.stored_bytes()) +
                          " bytes: " + store_.reclaimer->why_full(domain, entry.stored_bytes())));
    store_.catalog->unpin(id);
    return;
  }
  ++running_;
  promotion->space->mark_filling();
  read(promotion);
}

void Promoter::read(const std::shared_ptr<Promotion>& promotion) {
  const IndexEntry& entry = store_.index[promotion->id];
  std::vector<iovec> memory;
  promotion->space->memory(0, entry.stored_bytes(), &memory);
  const auto done = [this, promotion](const Status& result) {
    promotion->arrived = result.ok();
    if (!result.ok()) return end(promotion, result);
    check(promotion);
  };
  if (store_.hbm->serves(promotion->id, entry.stored_bytes())) {
    promotion->from = Tier::hbm;
    store_.hbm->read(promotion->id, 0, memory, promotion->space, done);
    return;
  }
  TransferSpec transfer;
  transfer.kind = IoKind::read;
  transfer.priority = IoPriority::background;
  add_pieces(store_.index.extents(promotion->id), 0, memory, &transfer.pieces);
  transfer.holds = {promotion->space};
  transfer.done = done;
  store_.nvme->transfer(std::move(transfer));
}

/// Checks the bytes, which are now in the arena, in one bounded step per turn.
void Promoter::check(const std::shared_ptr<Promotion>& promotion) {
  const IndexEntry& entry = store_.index[promotion->id];
  if (promotion->check == nullptr) {
    StatusOr<ObjectHeader> header = read_arena_header(*promotion->space, entry);
    if (!header.ok()) return end(promotion, header.status());
    promotion->check = std::make_unique<ArenaCheck>(std::move(*header), promotion->space);
  }
  const Status step = promotion->check->step(ArenaCheck::kStepBytes, &store_.metrics);
  if (step.ok() && !promotion->check->over()) {
    store_.later([this, promotion] { check(promotion); });
    return;
  }
  end(promotion, step);
}

void Promoter::end(const std::shared_ptr<Promotion>& promotion, const Status& result) {
  --running_;
  const uint32_t id = promotion->id;
  IndexEntry& entry = store_.index[id];
  entry.clear(IndexEntry::moving_up);
  const bool wanted = !entry.has(IndexEntry::unlinked) && entry.resident == kNoEntry;
  arrived(id, result);
  if (wanted && result.ok()) {
    attach(id, promotion->space);
  } else if (wanted && promotion->arrived && promotion->from == Tier::hbm) {
    store_.hbm->damaged(id);  // the next read uses the NVMe copy
  } else if (wanted && promotion->arrived) {
    store_.metrics.crc_failures_nvme.add();
    store_.catalog->quarantine(id, Tier::nvme);
  }
  store_.catalog->unpin(id);
  pump();
}
}  // namespace terrace
