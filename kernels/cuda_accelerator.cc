#include "kernels/cuda_accelerator.h"

#include <map>
#include <utility>

#include "kernels/copy_lane.h"
#include "kernels/cuda_gpu.h"

namespace terrace {
namespace {

/// Copies in one direction: a stream, and a thread that waits for events on it.
class CopyDirection {
 public:
  explicit CopyDirection(const CudaGpu* gpu) : gpu_(*gpu), driver_(gpu->driver()) {}
  DeviceResult open() {
    return gpu_.call("creating a stream", driver_.make_stream, &stream_,
                     CudaDriver::kStreamNonBlocking);
  }
  /// Waits for the copies.
  ~CopyDirection() {
    lane_.reset();
    if (stream_ != nullptr) (void)gpu_.call("destroying a stream", driver_.destroy_stream, stream_);
  }
  DeviceResult clear(CudaAddress at, uint64_t bytes) const {
    DeviceResult cleared = gpu_.start("clearing device memory", [&] {
      const int code = driver_.fill(at, 0, bytes, stream_);
      return code == 0 ? driver_.drain(stream_) : code;
    });
    if (!cleared.ok()) gpu_.drain(stream_);
    return cleared;
  }
  void copy(CudaAddress slab, std::span<const DeviceSlab::Piece> pieces, bool in,
            DeviceSlab::Ended ended) {
    DeviceResult started = gpu_.start("copying an object", [&] {
      for (const DeviceSlab::Piece& piece : pieces) {
        const CudaAddress there = slab + piece.offset, host = cuda_address(piece.host);
        if (const int code =
                driver_.copy(in ? there : host, in ? host : there, piece.bytes, stream_))
          return code;
      }
      return 0;
    });
    void* event = nullptr;
    if (started.ok()) started = gpu_.record(stream_, &event);
    lane_->add(
        [this, event, started] {
          DeviceResult waited =
              started.ok() ? gpu_.call("waiting for a copy", driver_.synchronize, event) : started;
          if (started.ok()) (void)gpu_.call("destroying an event", driver_.destroy_event, event);
          if (!waited.ok()) gpu_.drain(stream_);  // some pieces may still use the memory
          return waited;
        },
        std::move(ended));
  }

 private:
  const CudaGpu& gpu_;
  const CudaDriver& driver_;
  void* stream_ = nullptr;
  std::unique_ptr<CopyLane> lane_ = std::make_unique<CopyLane>();
};

class CudaSlab final : public DeviceSlab {
 public:
  CudaSlab(std::shared_ptr<const CudaGpu> gpu, uint64_t bytes)
      : gpu_(std::move(gpu)), bytes_(bytes) {}
  DeviceResult open() {
    const std::string what = "allocating " + std::to_string(bytes_) + " bytes of device memory";
    DeviceResult status = gpu_->call(what.c_str(), gpu_->driver().allocate, &at_, bytes_);
    if (status.ok()) status = in_->open();
    if (status.ok()) status = out_->open();
    return status.ok() ? in_->clear(at_, bytes_) : status;
  }
  ~CudaSlab() override {
    in_.reset();
    out_.reset();
    if (at_ != 0) (void)gpu_->call("freeing device memory", gpu_->driver().free, at_);
  }
  uint64_t size_bytes() const override { return bytes_; }
  DeviceResult copy_in(std::span<const Piece> pieces, Ended ended) override {
    return start(pieces, std::move(ended), true);
  }
  DeviceResult copy_out(std::span<const Piece> pieces, Ended ended) override {
    return start(pieces, std::move(ended), false);
  }
  DeviceResult handle(DeviceSlabHandle* out) const override {
    CudaIpcHandle made{};
    DeviceResult status =
        gpu_->call("sharing device memory", gpu_->driver().make_handle, &made, at_);
    if (status.ok()) out->bytes = made.bytes;
    return status;
  }

 private:
  DeviceResult start(std::span<const Piece> pieces, Ended ended, bool in) {
    std::string wrong = outside_of(pieces, bytes_);
    if (!wrong.empty()) return {CudaDriver::kInvalidValue, std::move(wrong)};
    (in ? in_ : out_)->copy(at_, pieces, in, std::move(ended));
    return {};
  }
  const std::shared_ptr<const CudaGpu> gpu_;
  const uint64_t bytes_;
  CudaAddress at_ = 0;
  std::unique_ptr<CopyDirection> in_ = std::make_unique<CopyDirection>(gpu_.get());
  std::unique_ptr<CopyDirection> out_ = std::make_unique<CopyDirection>(gpu_.get());
};

class CudaAccelerator final : public Accelerator {
 public:
  explicit CudaAccelerator(std::shared_ptr<const CudaGpu> gpu) : gpu_(std::move(gpu)) {}
  ~CudaAccelerator() override {
    for (const auto& [first, memory] : expected_) (void)gpu_->unpin(memory);
  }
  std::string name() const override { return gpu_->name(); }
  DeviceResult make_slab(uint64_t bytes, std::unique_ptr<DeviceSlab>* out) override {
    auto slab = std::make_unique<CudaSlab>(gpu_, bytes);
    DeviceResult status = slab->open();
    if (status.ok()) *out = std::move(slab);
    return status;
  }
  DeviceResult expect_host(std::span<std::byte> memory) override {
    DeviceResult status = gpu_->pin(memory, HostAccess::read_write);
    if (status.ok()) expected_[memory.data()] = memory;
    return status;
  }
  DeviceResult forget_host(std::span<std::byte> memory) override {
    if (expected_.erase(memory.data()) == 0) return {};
    DeviceResult unpinned = gpu_->unpin(memory);
    // Copies of new memory at this address would use the old pages.
    if (!unpinned.ok()) gpu_->give_up();
    return unpinned;
  }
  DeviceResult open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                         std::unique_ptr<OpenedSlab>* out) override {
    return gpu_->open_slab(handle, bytes, out);
  }

 private:
  const std::shared_ptr<const CudaGpu> gpu_;
  std::map<const std::byte*, std::span<std::byte>> expected_;  // by their first byte
};
}  // namespace

DeviceResult select_cuda_device(int ordinal) {
  std::shared_ptr<CudaGpu> gpu;
  const DeviceResult found = CudaGpu::find(ordinal, &gpu);
  return found.ok() ? gpu->select() : found;
}

DeviceResult make_cuda_accelerator(int ordinal, std::unique_ptr<Accelerator>* out) {
  std::shared_ptr<CudaGpu> gpu;
  DeviceResult opened = CudaGpu::open(ordinal, &gpu);
  if (opened.ok()) *out = std::make_unique<CudaAccelerator>(std::move(gpu));
  return opened;
}
}  // namespace terrace
