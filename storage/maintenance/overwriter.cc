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
  written_bytes_ = 0;
  begin(Phase::releases);
  zeros_ = std::make_shared<SectorMemory>(kOverwrittenPieceBytes);
  std::ranges::fill(zeros_->span(), std::byte{0});
  go_on(open_devices());
}

Status Overwriter::open_devices() {
  for (const DeviceStatus& device : store_.nvme->status()) {
    TERRACE_ASSIGN_OR_RETURN(NvmeMap* const map,
                             store_.nvme->map_to_overwrite(device.device_index));
    map->begin_overwriting();
    devices_.push_back({device.device_index, map, map->next_space()});
  }
  return ok_status();
}

void Overwriter::stop() {
  then_ = nullptr;
  store_.loop->disarm(&timer_);
}

void Overwriter::go_on(const Status& result) {
  if (!then_) return;
  result.ok() ? store_.loop->arm(&timer_, store_.loop->now()) : end(result);
}

void Overwriter::wait() {
  store_.loop->arm(&timer_, store_.loop->now() + kReleasePoll);
}

void Overwriter::end(const Status& result) {
  for (const Device& device : std::exchange(devices_, {})) device.map->end_overwriting();
  zeros_.reset();
  std::exchange(then_, nullptr)(result);
}

void Overwriter::begin(Phase phase) {
  spare_done_ = kNoEntry;
  phase_ = phase;
  next_ = range_ = 0;
  round_ = {{0, ~uint64_t{0}}};
  if (phase == Phase::dram) store_.arena->begin_overwriting();
}

void Overwriter::step() {
  for (Device& device : devices_) {
    if (!device.awaited) continue;
    const Status usable = store_.nvme->map_to_overwrite(device.index).status();
    if (!usable.ok()) return end(usable);
    if (!device.map->settled_before(*device.awaited)) return wait();
    device.awaited.reset();
    if (phase_ == Phase::free_space) return end_round(&device);
  }
  if (phase_ == Phase::free_space) return devices_.empty() ? end(ok_status()) : step_device();
  if (phase_ != Phase::dram) return step_objects();
  const Arena::Overwriting now = store_.arena->overwrite_some();
  if (now == Arena::Overwriting::over) begin(Phase::ends_of_extents);
  now == Arena::Overwriting::waits ? wait() : go_on(ok_status());
}

void Overwriter::step_objects() {
  for (uint32_t looked = 0; looked < kOverwriterLooksMax; ++looked, ++next_) {
    if (next_ >= store_.index.ids_end()) {
      begin(phase_ == Phase::releases ? Phase::dram : Phase::free_space);
      break;
    }
    const auto id = static_cast<uint32_t>(next_);
    const IndexEntry& entry = store_.index[id];
    if (!entry.has(IndexEntry::used)) continue;
    if (entry.has(IndexEntry::unlinked) || store_.catalog->nvme_copy_replaced(id)) return wait();
    if (phase_ == Phase::releases || !entry.has(IndexEntry::on_nvme)) continue;
    const SpareCopy* const spare = store_.catalog->spare_of(id);
    const bool of_spare = spare != nullptr && std::exchange(spare_done_, id) != id;
    const std::span<const Extent> extents = of_spare ? spare->extents : store_.index.extents(id);
    const uint64_t allocated = NvmeMap::bytes_of(extents);
    if (allocated <= entry.stored_bytes()) continue;
    if (!of_spare) ++next_;
    store_.catalog->pin(id);
    return write(extents, entry.stored_bytes(), allocated - entry.stored_bytes(),
                 {nullptr, [catalog = store_.catalog, id](void*) { catalog->unpin(id); }});
  }
  go_on(ok_status());
}

void Overwriter::step_device() {
  Device& device = devices_.back();
  const Status usable = store_.nvme->map_to_overwrite(device.index).status();
  if (!usable.ok()) return end(usable);
  if (range_ == round_.size()) {
    device.awaited = device.map->next_space();
    return go_on(ok_status());
  }
  next_ = std::max(next_, round_[range_].first);
  Extent run;
  if (next_ >= round_[range_].second ||
      device.map->take_free(&next_, kOverwrittenPieceBytes, &run)) {
    ++range_;
  }
  if (run.blocks == 0) return go_on(ok_status());
  write({&run, 1}, 0, run.bytes(),
        {nullptr, [map = device.map, run](void*) { map->give_back(run); }});
}

/// Old bytes can only be in what this round covered, so the rounds shrink.
void Overwriter::end_round(Device* device) {
  std::vector<Blocks> next;
  for (const Extent& extent : device->map->take_abandoned()) {
    const Blocks its{extent.block, uint64_t{extent.block} + extent.blocks};
    const auto overlaps = [&its](const Blocks& other) {
      return its.first < other.second && other.first < its.second;
    };
    if (std::ranges::any_of(round_, overlaps)) next.push_back(its);
  }
  begin(Phase::free_space);
  if (!next.empty()) {
    std::ranges::sort(next);
    round_ = std::move(next);
    return go_on(ok_status());
  }
  if (const uint64_t withheld = device->map->withheld_bytes(); withheld > 0) {
    return end(error(StatusCode::kFailedPrecondition,
                     "device " + std::to_string(device->index) + " of the nvme tier has " +
                         std::to_string(withheld) +
                         " bytes that are set aside after errors: restart the node, which then "
                         "overwrites them"));
  }
  device->map->end_overwriting();
  store_.nvme->sync(device->index, [this](const Status& result) { go_on(result); });
  devices_.pop_back();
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
