#include "storage/maintenance/overwriter.h"

#include <algorithm>
#include <string>
#include <utility>

#include "storage/catalog/object_catalog.h"
#include "storage/catalog/object_io.h"
#include "storage/nvme/nvme_tier.h"

namespace terrace {
namespace {
constexpr uint64_t kOverwrittenPieceBytes = 4 * kMiB;
constexpr uint32_t kOverwriterLooksMax = 8192;  // index entries in one step
constexpr Nanos kReleasePoll = milliseconds(10);
}  // namespace

void Overwriter::run(std::function<void(Status)> then) {
  then_ = std::move(then);
  phase_ = store_.nvme->present() ? Phase::releases : Phase::free_space;
  next_ = written_bytes_ = 0;
  devices_.clear();
  for (const DeviceStatus& device : store_.nvme->status()) devices_.push_back(device.device_index);
  zeros_ = std::make_shared<SectorMemory>(kOverwrittenPieceBytes);
  std::ranges::fill(zeros_->span(), std::byte{0});
  go_on(ok_status());
}

void Overwriter::stop() {
  then_ = nullptr;
  store_.loop->disarm(&timer_);
}

void Overwriter::go_on(const Status& result) {
  if (!then_) return;
  if (result.ok()) return store_.loop->arm(&timer_, store_.loop->now());
  zeros_.reset();
  std::exchange(then_, nullptr)(result);
}

void Overwriter::step() {
  if (phase_ != Phase::free_space) return step_objects();
  if (!devices_.empty()) return step_device();
  zeros_.reset();
  std::exchange(then_, nullptr)(ok_status());
}

void Overwriter::step_objects() {
  for (uint32_t looked = 0; looked < kOverwriterLooksMax; ++looked, ++next_) {
    if (next_ >= store_.index.ids_end()) {
      phase_ = phase_ == Phase::releases ? Phase::ends_of_extents : Phase::free_space;
      next_ = 0;
      break;
    }
    const auto id = static_cast<uint32_t>(next_);
    const IndexEntry& entry = store_.index[id];
    if (!entry.has(IndexEntry::used)) continue;
    if (entry.has(IndexEntry::unlinked)) {
      return store_.loop->arm(&timer_, store_.loop->now() + kReleasePoll);
    }
    if (phase_ == Phase::releases) continue;
    const std::span<const Extent> extents = store_.index.extents(id);
    const uint64_t allocated = NvmeMap::bytes_of(extents);
    if (allocated <= entry.stored_bytes()) continue;
    ++next_;
    store_.catalog->pin(id);
    return write(extents, entry.stored_bytes(), allocated - entry.stored_bytes(),
                 {nullptr, [catalog = store_.catalog, id](void*) { catalog->unpin(id); }});
  }
  go_on(ok_status());
}

void Overwriter::step_device() {
  const uint16_t device = devices_.back();
  const StatusOr<NvmeMap*> map = store_.nvme->map_to_overwrite(device);
  if (!map.ok()) return go_on(map.status());
  Extent run;
  if (!(*map)->take_free(&next_, kOverwrittenPieceBytes, &run)) {
    if (run.blocks == 0) return go_on(ok_status());
    return write({&run, 1}, 0, run.bytes(),
                 {nullptr, [its = *map, run](void*) { its->give_back(run); }});
  }
  if (const uint64_t withheld = (*map)->withheld_bytes(); withheld > 0) {
    return go_on(error(StatusCode::kFailedPrecondition,
                       "device " + std::to_string(device) + " of the nvme tier has " +
                           std::to_string(withheld) +
                           " bytes that are set aside after errors: restart the node, which then "
                           "overwrites them"));
  }
  devices_.pop_back();
  next_ = 0;
  store_.nvme->sync(device, [this](const Status& result) { go_on(result); });
}

/// `space` keeps other objects away from the bytes while the device writes.
void Overwriter::write(std::span<const Extent> extents, uint64_t offset, uint64_t bytes,
                       std::shared_ptr<void> space) {
  TransferSpec transfer;
  transfer.kind = IoKind::write;
  transfer.priority = IoPriority::background;
  const iovec zeros{zeros_->span().data(), bytes};
  add_pieces(extents, offset, {&zeros, 1}, &transfer.pieces);
  transfer.holds = {zeros_, std::move(space)};
  transfer.done = [this, bytes](const Status& result) {
    written_bytes_ += bytes;
    go_on(result);
  };
  store_.nvme->transfer(std::move(transfer));
}
}  // namespace terrace
