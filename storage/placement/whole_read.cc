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
  std::optional<ArenaCheck> check{};
  Status checked{};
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
  if (!read->checked.ok() || read->check->over()) return end_check(*read);
  if (store.io_threads == nullptr || read->space->bytes() < kHandOverBytesMin) {
    read->checked = read->check->step(ArenaCheck::kStepBytes, &store.metrics.bytes_verified);
    return store.later([read] { check_more(read); });
  }
  const auto verified = std::make_shared<Counter>();
  const auto work = [read, verified] {
    read->checked = read->check->step(kHandOverBytesMax, verified.get());
  };
  store.io_threads->run(store.loop, work, [read, verified] {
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
    StatusOr<ObjectHeader> header = read_arena_header(*read->space, read->store.index[read->id]);
    read->checked = header.status();
    if (header.ok()) read->check.emplace(*std::move(header), read->space);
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
