#include "storage/maintenance/nvme_resizer.h"

#include <string>
#include <utility>

#include "base/system/log.h"
#include "storage/catalog/object_catalog.h"
#include "storage/maintenance/index_pass.h"
#include "storage/maintenance/trimmer.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/evictor.h"
#include "storage/placement/relocator.h"

namespace terrace {

struct NvmeResizer::Change final : Op {
  NvmeResizer* resizer = nullptr;  // null after its destruction
  uint16_t device_index = 0;
  uint64_t bytes = 0;
  void done(Status result) override {
    if (resizer != nullptr) resizer->changed(result);
  }
};

NvmeResizer::NvmeResizer(StoreParts& store) : store_(store), timer_([this] { look(); }) {}

/// The device may still complete a running change, so its Op is never freed.
NvmeResizer::~NvmeResizer() {
  static auto* const kept = new std::vector<std::unique_ptr<Change>>;  // reachable: no leak report
  if (change_ == nullptr) return;
  change_->resizer = nullptr;
  kept->push_back(std::move(change_));
}

Status NvmeResizer::run(std::shared_ptr<ResizePass> pass) {
  if (pass_ != nullptr || change_ != nullptr) {
    return error(StatusCode::kResourceExhausted,
                 "resize: another one of nvme runs: wait for its end");
  }
  TERRACE_RETURN_IF_ERROR(store_.nvme->may_resize(pass->device_index));
  if (pass->target < ExtentMap::kRegionBytes || pass->target > ExtentMap::kBytesMax) {
    return error(StatusCode::kInvalidArgument,
                 "resize: " + std::to_string(pass->target) +
                     " bytes of a device of the nvme tier: 64 MiB to 16 TiB");
  }
  pass->target -= pass->target % ExtentMap::kRegionBytes;
  pass->bytes = store_.nvme->device_bytes(pass->device_index);
  pass_ = std::move(pass);
  progress_ = store_.loop->now();
  log_info("event=resize tier=nvme device={} from={} to={}", pass_->device_index, pass_->bytes,
           pass_->target);
  if (pass_->target == pass_->bytes) {
    end(ok_status());
  } else if (pass_->target > pass_->bytes) {
    change_device();
  } else {
    store_.nvme->bar_from(pass_->device_index, pass_->target);
    pass_->to_leave = store_.nvme->barred_used_bytes(pass_->device_index);
    look();
  }
  return ok_status();
}

void NvmeResizer::stop() {
  if (pass_ == nullptr) return;
  const Status why = error(StatusCode::kUnavailable, "resize: the store closes");
  if (change_ == nullptr) return call_off(why);
  store_.nvme->device_at(change_->device_index)->cancel_resize();
  end(why);
}

/// Only extending a file takes long. If that is cancelled, the file keeps its old size.
void NvmeResizer::look_at_change() {
  if (pass_->cancelled) store_.nvme->device_at(change_->device_index)->cancel_resize();
  store_.loop->arm(&timer_, store_.loop->now() + kLook);
}

void NvmeResizer::look() {
  if (change_ != nullptr) return look_at_change();
  const bool empty = emptied();
  if (pass_->cancelled) return call_off(error(StatusCode::kCancelled, "resize: it was called off"));
  if (empty) return change_device();
  if (const Status may = store_.nvme->may_resize(pass_->device_index); !may.ok())
    return call_off(may);
  // Give up only after a complete pass over the index.
  if (moving_ == nullptr && store_.loop->now() - progress_ >= kPatience) {
    return call_off(
        error(StatusCode::kUnavailable,
              "resize: " + std::to_string(pass_->to_leave) +
                  " bytes at the end of the device stay: in use, pinned, withheld as damaged, or "
                  "no room for them in dram or on nvme; try again"));
  }
  store_.loop->arm(&timer_, store_.loop->now() + kLook);
}

void NvmeResizer::call_off(const Status& why) {
  store_.nvme->unbar(pass_->device_index);
  end(why);
}

bool NvmeResizer::has_barred_spare(uint32_t id) const {
  const SpareCopy* const spare = store_.catalog->spare_of(id);
  return spare != nullptr && store_.nvme->barred(spare->extents);
}

/// Starts to move the next objects out of the space that will be removed. True: that space is
/// empty, and no trim runs.
bool NvmeResizer::emptied() {
  if (moving_ == nullptr) moving_ = std::make_shared<IndexPass>();
  const bool through = step_through_objects(
      store_, moving_.get(), kRunningMax,
      [this](uint32_t id) {
        if (has_barred_spare(id)) return true;
        const IndexEntry& entry = store_.index[id];
        return entry.has(IndexEntry::on_nvme) && entry.first_extent.device == pass_->device_index &&
               store_.nvme->barred(store_.index.extents(id));
      },
      [this](uint32_t id, std::function<void(Status)> then) {
        if (has_barred_spare(id)) return store_.relocator->drop_spare(id, std::move(then));
        const uint64_t bytes = ExtentMap::allocated_bytes(store_.index[id].stored_bytes());
        if (bytes <= store_.nvme->object_bytes_max())
          return store_.relocator->relocate(id, std::move(then));
        // No device can hold the object, so evict it and not others for it.
        store_.evictor->evict_from_nvme(id, std::move(then));
      });
  // The next pass finds objects that were in use or were added meanwhile.
  if (through) moving_.reset();
  const uint64_t left = store_.nvme->barred_used_bytes(pass_->device_index);
  if (left < pass_->to_leave) progress_ = store_.loop->now();
  pass_->to_leave = left;
  return left == 0 && store_.trimmer->idle();
}

void NvmeResizer::change_device() {
  change_ = std::make_unique<Change>();
  change_->resizer = this;
  change_->device_index = pass_->device_index;
  change_->bytes = pass_->target;
  store_.nvme->device_at(pass_->device_index)->resize(pass_->target, change_.get());
  look_at_change();
}

void NvmeResizer::changed(const Status& result) {
  const std::unique_ptr<Change> change = std::move(change_);
  if (result.ok()) store_.nvme->resized(change->device_index, change->bytes);
  // kDataLoss: the size of the device is unknown. The space beyond the limit stays unused until a
  // restart determines the size.
  const bool open = result.code() == StatusCode::kDataLoss;
  if (!result.ok() && !open) store_.nvme->unbar(change->device_index);
  if (pass_ != nullptr) end(result);
}

void NvmeResizer::end(const Status& result) {
  store_.loop->disarm(&timer_);
  moving_.reset();
  const std::shared_ptr<ResizePass> pass = std::exchange(pass_, nullptr);
  pass->end(store_.nvme->device_bytes(pass->device_index), result);
}
}  // namespace terrace
