// One GPU, through the NVIDIA driver: its attributes, its primary context, and the calls that the
// engine's device and the HBM tier have in common. All const functions are thread-safe.
#pragma once
#include <atomic>
#include <chrono>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "kernels/accelerator.h"
#include "kernels/cuda_driver.h"
#include "kernels/host_registration.h"

namespace terrace {

class CudaGpu : public std::enable_shared_from_this<CudaGpu> {
 public:
  /// Takes no memory of the GPU. Only the functions up to attribute() work before enter(). Errors:
  /// no driver, no such GPU.
  static DeviceResult find(int ordinal, std::shared_ptr<CudaGpu>* out);
  /// find(), then enter().
  static DeviceResult open(int ordinal, std::shared_ptr<CudaGpu>* out);
  CudaGpu(const CudaGpu&) = delete;
  CudaGpu& operator=(const CudaGpu&) = delete;
  ~CudaGpu();

  const CudaDriver& driver() const { return driver_; }
  /// Such as "cuda:0 NVIDIA H100".
  const std::string& name() const { return name_; }
  /// Such as "0000:1b:00.0". Empty: the driver does not say.
  std::string pci_address() const;
  /// The newest CUDA that the driver supports, such as "13.0".
  std::string cuda_version() const;
  /// Makes the primary context that of the calling thread, and holds it until the process ends.
  DeviceResult select() const;
  /// 0 also if the driver does not know the attribute.
  int attribute(int number) const;

  /// Holds the GPU's primary context, which the CUDA runtime and torch use too. Call it once.
  DeviceResult enter();
  /// Calls `function` in the GPU's context, and restores the thread's own. `what` names the call's
  /// purpose in an error.
  template <class Function, class... Arguments>
  DeviceResult call(const char* what, const Function& function, Arguments... arguments) const {
    if (const int pushed = driver_.push_context(context_)) return driver_.result_of(pushed, what);
    // In the default mode, a wait fails while any thread captures a graph, and spoils that graph.
    int mode = CudaDriver::kRelaxedCapture;
    const bool relaxed = driver_.exchange_capture_mode(&mode) == 0;
    const int code = function(arguments...);
    if (relaxed) (void)driver_.exchange_capture_mode(&mode);
    void* popped = nullptr;
    (void)driver_.pop_context(&popped);
    return driver_.result_of(code, what);
  }
  /// call() for a function that gives work to a stream. Some of it may run also after an error.
  template <class Function, class... Arguments>
  DeviceResult start(const char* what, const Function& function, Arguments... arguments) const {
    if (given_up_at_.load() == kNever) return call(what, function, arguments...);
    return {CudaDriver::kUnknown,
            std::string(what) +
                ": the GPU was given up after errors of its driver; restart the process"};
  }
  /// From now on, start() fails.
  void give_up() const;
  /// Blocks until the stream's work so far has ended, or the context is lost. If the driver refuses
  /// every kind of wait for 5 s, gives the GPU up, and returns 5 s after that at the latest.
  void drain(DeviceStream stream) const;

  /// Finds kernels in a PTX image, which stays loaded as long as this object. A null `image` is an
  /// error that says that the build had no nvcc. `kernels` has room for one of each name.
  DeviceResult load(const char* image, std::span<const char* const> names, void** kernels);
  /// Starts `blocks` thread blocks of `threads` threads.
  DeviceResult launch(const char* what, void* kernel, unsigned blocks, unsigned threads,
                      DeviceStream stream, void** arguments) const;

  /// Whether pin() accepts HostAccess::read_only.
  bool pins_read_only() const;
  /// `memory` is whole pages. Blocks for about 5 ms per 100 MiB.
  DeviceResult pin(std::span<const std::byte> memory, HostAccess access) const;
  DeviceResult unpin(std::span<const std::byte> memory) const;
  /// A new event behind the stream's work so far. A thread that waits for it sleeps.
  DeviceResult record(DeviceStream stream, void** event) const;
  /// As SlabOpener::open_slab(). The slab keeps this object alive.
  DeviceResult open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                         std::unique_ptr<OpenedSlab>* out) const;

 private:
  using Time = std::chrono::steady_clock::time_point;
  static constexpr Time kNever = Time::max();
  CudaGpu() = default;
  bool try_to_drain(DeviceStream stream) const;

  CudaDriver driver_;
  int device_ = 0;
  void* context_ = nullptr;
  std::vector<void*> modules_;
  std::string name_;
  mutable std::atomic<Time> given_up_at_{kNever};
};
}  // namespace terrace
