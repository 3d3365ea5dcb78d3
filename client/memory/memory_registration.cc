#include "client/memory/memory_registration.h"

#include <string>
#include <utility>

#include "base/check.h"

namespace terrace {

void MemoryRegistration::start(std::shared_ptr<MemoryRegistration> self, Transport* transport,
                               MemoryTable* regions) {
  transport_ = transport;
  regions_ = regions;
  const StatusOr<RegionId> region = add_ ? add_() : transport->register_region(memory_);
  if (!region.ok()) return finish(region.status());
  region_ = *region;
  self_ = std::move(self);
  transport->when_prepared(region_, this);
}

void MemoryRegistration::done(Status result) {
  const std::shared_ptr<MemoryRegistration> self = std::move(self_);
  if (result.ok()) return finish(region_);
  TERRACE_CHECK(transport_->unregister_region(region_).ok());  // no operation has used it
  finish(std::move(result));
}

void MemoryRegistration::finish(StatusOr<RegionId> result) {
  const std::lock_guard lock(mutex_);
  if (result.ok() && abandoned_) {
    TERRACE_CHECK(transport_->unregister_region(region_).ok());
  } else if (result.ok()) {
    regions_->add(region_, memory_, device_);
  }
  outcome_ = std::move(result);
  changed_.notify_all();
}

StatusOr<RegionId> MemoryRegistration::wait(Nanos timeout) {
  std::unique_lock lock(mutex_);
  changed_.wait_for(lock, timeout, [this] { return outcome_.has_value(); });
  if (outcome_.has_value()) return *outcome_;
  abandoned_ = true;
  return error(StatusCode::kDeadlineExceeded,
               "registering " + std::to_string(memory_.size()) + " bytes took longer than " +
                   std::to_string(timeout.count() / 1'000'000) +
                   " ms: check the RDMA card and the free memory, or choose the data path tcp");
}
}  // namespace terrace
