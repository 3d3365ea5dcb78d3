#include "storage/placement/whole_read.h"

#include <optional>
#include <utility>

#include "base/loop/io_threads.h"
#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {
namespace {

struct WholeRead {
  StoreParts& store;
  uint32_t id = 0;
  std::shared_ptr<ArenaSpace> space;
  std::function<void(Status)> then;
  Tier from = Tier::nvme;
  // One thread at a time uses the rest.
  IndexEntry entry{};
  std::optional<ArenaCheck> check{};
  Status checked{};
  bool over = false;

  /// Reads nothing of the store, so any thread can do it.
  void check_step(uint64_t bytes, Counter* verified) {
    if (!check) {
      StatusOr<ObjectHeader> header = read_arena_header(*space, entry);
      checked = header.status();
      if (header.ok()) check.emplace(*std::move(header), space);
    }
    if (check) checked = check->step(bytes, verified);
    over = !check || !checked.ok() || check->over();
    if (over) check.reset();
  }
};

void end_check(const WholeRead& read) {
  StoreParts& store = read.store;
  const bool damaged = !read.checked.ok() && !store.index[read.id].has(IndexEntry::unlinked);
  store.catalog->pin(read.id);
  read.then(read.checked);  // first, so that those who wait learn why the object is gone
  if (damaged && read.from == Tier::hbm) {
    store.hbm->damaged(read.id);  // the next read uses the NVMe copy
  } else if (damaged && store.index[read.id].has(IndexEntry::on_nvme)) {
    store.metrics.crc_failures_nvme.add();
    store.catalog->quarantine(read.id, Tier::nvme);
  }
  store.catalog->unpin(read.id);
}

void check_more(const std::shared_ptr<WholeRead>& read) {
  StoreParts& store = read->store;
  if (read->over) return end_check(*read);
  if (store.io_threads == nullptr || read->space->bytes() < kHandOverBytesMin) {
    read->check_step(ArenaCheck::kStepBytes, &store.metrics.bytes_verified);
    return store.later([read] { check_more(read); });
  }
  const auto verified = std::make_shared<Counter>();
  const auto work = [read, verified] { read->check_step(kHandOverBytesMax, verified.get()); };
  store.io_threads->run_batched(store.loop, work, [read, verified] {
    read->store.metrics.bytes_verified.add(verified->get());
    check_more(read);
  });
}
}  // namespace

void read_whole(StoreParts& store, uint32_t id, std::shared_ptr<ArenaSpace> into,
                IoPriority priority, std::function<void(Status)> then) {
  into->mark_filling();
  std::vector<iovec> memory;
  into->memory(0, into->bytes(), &memory);
  const auto read =
      std::make_shared<WholeRead>(WholeRead{store, id, std::move(into), std::move(then)});
  const auto arrived = [read](const Status& result) {
    if (!result.ok()) return read->then(result);
    read->entry = read->store.index[read->id];
    check_more(read);
  };
  if (store.hbm->serves(id, read->space->bytes())) {
    read->from = Tier::hbm;
    return store.hbm->read(id, 0, memory, read->space, arrived);
  }
  TransferSpec transfer;
  transfer.priority = priority;
  add_pieces(store.index.extents(id), 0, memory, &transfer.pieces, kHandOverBytesMax);
  transfer.holds = {read->space};
  transfer.done = arrived;
  store.nvme->transfer(std::move(transfer));
}
}  // namespace terrace
