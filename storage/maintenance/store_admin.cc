#include "storage/maintenance/store_admin.h"

#include <string>
#include <utility>

#include "base/system/log.h"
#include "storage/catalog/object_catalog.h"
#include "storage/hbm/hbm_tier.h"
#include "storage/index/row_queue.h"
#include "storage/maintenance/index_pass.h"
#include "storage/maintenance/trimmer.h"
#include "storage/nvme/nvme_tier.h"
#include "storage/placement/relocator.h"
#include "storage/placement/write_back.h"
#include "storage/publishing/shared_write_back.h"
#include "storage/shared/shared_tier.h"

namespace terrace {
namespace {
constexpr Nanos kFailureShown = seconds(3);

const char* health_of(SharedShortage shortage) {
  static constexpr const char* kWords[] = {"full: writes fail", "full: no inodes left",
                                           "full: no space left", "full: quota used up"};
  return kWords[static_cast<size_t>(shortage)];
}
}  // namespace

void StoreAdmin::stop() {
  stop_local_passes();
  shared_.stop();
}

void StoreAdmin::stop_local_passes() {
  scrubber_.stop();
  dram_resizer_.stop();
  nvme_resizer_.stop();
}

Status StoreAdmin::verify(std::shared_ptr<VerifyPass> pass) {
  if (store_.closing()) return error(StatusCode::kUnavailable, "the store is closing");
  const bool far = pass->tier == Tier::shared;
  const bool possible = pass->tier == Tier::dram ||
                        (pass->tier == Tier::nvme && store_.nvme->works()) ||
                        (far && store_.shared->present() && !store_.shared->calls().fenced());
  if (!possible) {
    return error(StatusCode::kUnavailable, std::string("verify: no tier ") + name_of(pass->tier) +
                                               " here that answers; dram, nvme or shared");
  }
  if (scrubber_.running() || shared_.running()) {
    return error(StatusCode::kResourceExhausted, "verify: another pass runs: wait for its end");
  }
  pass->expected = store_.metrics.objects[static_cast<size_t>(pass->tier)].get();
  if (far) {
    shared_.run(std::move(pass));
  } else {
    scrubber_.run(std::move(pass));
  }
  return ok_status();
}

const char* StoreAdmin::health(Tier tier) const {
  if (tier == Tier::hbm) return store_.hbm->works() ? "ok" : "fails or hangs: skipped";
  if (tier == Tier::nvme) {
    if (!store_.nvme->works()) return "device hangs";
    const Status index = store_.rows->failure();
    if (index.code() == StatusCode::kResourceExhausted) return "index full: no new objects";
    if (!index.ok()) return "index fails: no new objects";
    return store_.nvme->failure_within(kFailureShown).ok() ? "ok" : "device fails";
  }
  if (tier == Tier::shared) {
    if (store_.metrics.shared.fenced.get() != 0) return "does not answer: skipped";
    const Nanos age = kFailureShown + 2 * Nanos(store_.config.shared_list_period);
    const Status failure = store_.shared->calls().failure().within(age, store_.loop->now());
    const SharedShortage shortage = store_.shared->shortage();
    const bool full = failure.code() == StatusCode::kResourceExhausted;
    if (full || shortage != SharedShortage::none) return health_of(shortage);
    if (!failure.ok()) return "fails";
  }
  return "ok";
}

Status StoreAdmin::resize(std::shared_ptr<ResizePass> pass) {
  if (store_.closing()) return error(StatusCode::kUnavailable, "the store is closing");
  pass->ended = [this](const ResizePass& over) { resized(over); };
  switch (pass->tier) {
    case Tier::shared:
      return resize_shared(pass.get());
    case Tier::dram:
      return dram_resizer_.run(std::move(pass));
    case Tier::hbm:
      return store_.hbm->resize(std::move(pass));
    case Tier::nvme:
      break;
  }
  if (store_.nvme->present()) return nvme_resizer_.run(std::move(pass));
  return error(StatusCode::kUnavailable, "resize: no tier nvme here that can be resized");
}

Status StoreAdmin::resize_shared(ResizePass* pass) {
  if (!store_.shared->present()) {
    return error(StatusCode::kUnavailable, "resize: no shared tier here");
  }
  if (pass->target < kMiB) {
    return error(StatusCode::kInvalidArgument,
                 "resize: shared_bytes_max=" + std::to_string(pass->target) + ": at least 1 MiB");
  }
  store_.shared->set_bytes_max(pass->target);
  pass->end(pass->target, ok_status());
  return ok_status();
}

void StoreAdmin::resized(const ResizePass& pass) {
  store_.update_gauges();
  const std::string device =
      pass.tier == Tier::nvme ? log_text(" device={}", pass.device_index) : "";
  write_log(LogLevel::info, log_text("event=resized tier={}", name_of(pass.tier)) + device +
                                log_text(" bytes={} result=\"{}\"", pass.bytes, pass.result));
  if (on_resized_) on_resized_(pass);
}

bool StoreAdmin::drain_step(DrainPass* pass) {
  return step_through_objects(
      store_, pass, DrainPass::kRunningMax,
      [this](uint32_t id) { return !store_.index[id].has(IndexEntry::on_nvme); },
      [this](uint32_t id, Then then) { store_.write_back->make_durable(id, std::move(then)); });
}

Status StoreAdmin::publish(std::shared_ptr<PublishPass> pass) {
  if (!store_.shared->present()) {
    return error(StatusCode::kFailedPrecondition, "the node has no shared tier");
  }
  store_.shared_write_back->drain(std::move(pass));
  return ok_status();
}

// Devices.

std::vector<DeviceStatus> StoreAdmin::devices() const {
  return store_.nvme->status();
}

Status StoreAdmin::drain_device(uint16_t device) {
  if (!store_.nvme->present()) return error(StatusCode::kNotFound, "the node has no nvme tier");
  return store_.nvme->set_draining(device, true);
}

Status StoreAdmin::undrain_device(uint16_t device) {
  if (!store_.nvme->present()) return error(StatusCode::kNotFound, "the node has no nvme tier");
  return store_.nvme->set_draining(device, false);
}

bool StoreAdmin::empty_step(EmptyPass* pass) {
  const auto has_spare_there = [this, pass](uint32_t id) {
    const SpareCopy* const spare = store_.catalog->spare_of(id);
    return spare != nullptr && spare->extents[0].device == pass->device_index;
  };
  return step_through_objects(
      store_, pass, EmptyPass::kRunningMax,
      [this, pass, has_spare_there](uint32_t id) {
        if (has_spare_there(id)) return true;
        const IndexEntry& entry = store_.index[id];
        return entry.has(IndexEntry::on_nvme) && entry.first_extent.device == pass->device_index;
      },
      [this, has_spare_there](uint32_t id, Then then) {
        if (has_spare_there(id)) return store_.relocator->drop_spare(id, std::move(then));
        store_.relocator->relocate(id, std::move(then));
      });
}

Status StoreAdmin::trim(std::shared_ptr<TrimPass> pass) {
  if (store_.closing()) return error(StatusCode::kUnavailable, "the store is closing");
  if (!store_.nvme->present()) return error(StatusCode::kUnavailable, "trim: no nvme tier here");
  return store_.trimmer->run(std::move(pass));
}
}  // namespace terrace
