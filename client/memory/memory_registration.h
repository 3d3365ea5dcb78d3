// One call of register_memory(). The loop registers the region and waits until every transport has
// prepared it. The engine's thread waits for that, and may give up.
#pragma once
#include <condition_variable>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <span>

#include "base/clock.h"
#include "base/loop/op.h"
#include "client/memory/regions.h"
#include "transport/transport.h"

namespace terrace {

class MemoryRegistration final : public Op {
 public:
  explicit MemoryRegistration(std::span<std::byte> memory) : memory_(memory) {}
  /// For the memory of a device. `add` runs on the loop, in place of Transport::register_region().
  MemoryRegistration(std::span<std::byte> addresses, ChecksumDevice* device,
                     std::function<StatusOr<RegionId>()> add)
      : memory_(addresses), device_(device), add_(std::move(add)) {}
  /// Must be called once, on the loop. `transport` and `regions` outlive the registration. `self`
  /// stays alive until the transport has finished. A region that fails, or is prepared after the
  /// engine's thread gave up, is unregistered.
  void start(std::shared_ptr<MemoryRegistration> self, Transport* transport, MemoryTable* regions);
  /// Called on the engine's thread. kDeadlineExceeded: `timeout` was too short, and the region will
  /// not stay registered.
  StatusOr<RegionId> wait(Nanos timeout);
  uint64_t bytes() const { return memory_.size(); }

 private:
  void done(Status result) override;
  void finish(StatusOr<RegionId> result);

  const std::span<std::byte> memory_;
  ChecksumDevice* const device_ = nullptr;
  const std::function<StatusOr<RegionId>()> add_;
  std::shared_ptr<MemoryRegistration> self_;  // until the transport calls done()
  Transport* transport_ = nullptr;
  MemoryTable* regions_ = nullptr;
  RegionId region_{};
  std::mutex mutex_;
  std::condition_variable changed_;
  bool abandoned_ = false;                     // guarded by mutex_
  std::optional<StatusOr<RegionId>> outcome_;  // guarded by mutex_
};
}  // namespace terrace
