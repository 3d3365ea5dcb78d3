// A device in host memory that behaves like a GPU at its worst, within CUDA's rules:
// - Work runs only when a thread waits for an event behind it, and then after a random lag. So
//   streams overtake each other, and a missing wait() shows.
// - A copy poisons its destinations as early as its stream allows, and reads its table and sources
//   at the last moment. So does a decode, whose destinations include DecodeJob::damaged.
// - Discarded memory is poisoned. A copy through memory that is no longer registered delivers
//   poison.
// A stream that make_stream() did not make is the engine's. Tests may give it work with copy().
#pragma once
#include <chrono>
#include <cstdint>
#include <map>
#include <memory>
#include <set>
#include <thread>
#include <vector>

#include "kernels/engine/engine_device.h"
#include "kernels/engine/late_stream.h"
#include "kernels/host_accelerator.h"
#include "kernels/mutex.h"

namespace terrace {

class TestDevice final : public EngineDevice {
 public:
  static constexpr std::byte kPoison{0xFF};  // NaN in every floating-point type of KV
  struct Counts {
    // Launches on the library's streams, by the side on which registered memory is.
    uint64_t scatters = 0, gathers = 0;
    uint64_t bytes_from_views = 0;  // read from read-only registrations
    /// Copied without registered memory on either side. A driver copies such host memory by CPU.
    uint64_t bytes_unregistered = 0;
    /// A thread waited for an event of the engine's stream, or an engine's thread for any event.
    uint64_t engine_synchronizations = 0;
    uint64_t uses_after_free = 0;
  };

  TestDevice(uint64_t seed, std::chrono::microseconds lag_max) : random_(seed), lag_max_(lag_max) {}
  Counts counts() const;

  std::string name() const override { return "test"; }
  DeviceResult open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                         std::unique_ptr<OpenedSlab>* out) override {
    return slabs_.open_slab(handle, bytes, out);
  }
  bool reads_views() const override { return true; }
  DeviceResult register_host(std::span<const std::byte> memory, HostAccess access) override;
  void unregister_host(std::span<const std::byte> memory) override;
  void discard(std::span<std::byte> memory) override;
  DeviceResult make_stream(DeviceStream* out) override;
  void destroy_stream(DeviceStream stream) override;
  DeviceResult copy(DeviceStream stream, std::span<const CopyPiece> table) override;
  DeviceResult decode(DeviceStream stream, std::span<DecodeJob> table) override;
  DeviceResult record(DeviceStream stream, DeviceEvent* out) override;
  DeviceResult wait(DeviceStream stream, DeviceEvent event) override;
  bool passed(DeviceEvent event) override;
  DeviceResult synchronize(DeviceEvent event) override;
  void destroy_event(DeviceEvent event) override;

 private:
  struct Stream : LateStream {
    bool of_engine = true;
  };
  struct Event {
    LateStream::Moment moment;
    bool of_engine = false;
  };
  struct Registration {
    uint64_t bytes = 0;
    HostAccess access = HostAccess::read_write;
    uint64_t number = 0;
  };
  /// A launch.
  struct Job {
    std::span<const CopyPiece> table;
    std::set<uint64_t> registrations;  // that the launch uses
    std::vector<CopyPiece> in_device;  // the pieces that write to the device's memory
    std::span<DecodeJob> decodes{};
    std::vector<DecodeJob> decodes_at_launch{};
  };
  std::shared_ptr<Stream> stream_of(DeviceStream stream) TERRACE_REQUIRES(mutex_);
  const Registration* registration_of(const void* address) const TERRACE_REQUIRES(mutex_);
  void start(Stream* stream, Job job) TERRACE_REQUIRES(mutex_);
  void run(const Job& job) TERRACE_REQUIRES(mutex_);
  std::chrono::microseconds next_lag();

  HostAccelerator slabs_;
  mutable Mutex mutex_;
  uint64_t random_ TERRACE_GUARDED_BY(mutex_);
  const std::chrono::microseconds lag_max_;
  std::map<DeviceStream, std::shared_ptr<Stream>> streams_ TERRACE_GUARDED_BY(mutex_);
  std::map<const std::byte*, Registration> registered_ TERRACE_GUARDED_BY(mutex_);
  uint64_t registrations_ TERRACE_GUARDED_BY(mutex_) = 0;
  std::set<std::thread::id> engine_threads_ TERRACE_GUARDED_BY(mutex_);
  Counts counts_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace
