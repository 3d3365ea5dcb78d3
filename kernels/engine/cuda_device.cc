#include "kernels/engine/cuda_device.h"

#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <utility>

#ifdef TERRACE_HAS_ENGINE_KERNELS
#include <checksum_pieces_image.h>
#include <copy_pieces_image.h>
#include <decode_planes_image.h>
#define TERRACE_IMAGE(name) terrace_##name##_image
constexpr bool kBuiltWithKernels = true;
#else
#define TERRACE_IMAGE(name) nullptr
constexpr bool kBuiltWithKernels = false;
#endif

namespace terrace {
namespace {

enum Kernel : uint8_t { kCopy, kDecode, kChecksum };
struct KernelImage {
  const char* name;
  const char* image;
  unsigned threads;
};
constexpr std::array<KernelImage, 3> kKernels = {{
    {"terrace_copy_pieces", TERRACE_IMAGE(copy_pieces), kPieceThreads},
    {"terrace_decode_planes", TERRACE_IMAGE(decode_planes), kSplitTeams* kSplitThreads},
    {"terrace_checksum_pieces", TERRACE_IMAGE(checksum_pieces), kPieceThreads},
}};

// From this mean size the copy engines fill the bus, and they need no processor. But the calling
// thread pays about 1 us for each piece, and it may be the engine's.
constexpr uint64_t kBatchPieceBytesMin = 64 << 10;
constexpr size_t kBatchPiecesMax = 1024;
constexpr uint64_t kGpuPageBytes = 2 << 20;  // a dmabuf has whole pages

std::string without_kernels(const std::string& why) {
  return "the kernels are missing (" + why +
         "), so the driver copies each piece alone and coded blocks do not load; install the "
         "wheel, "
         "or build with nvcc, and use a driver for CUDA 11.1 or later";
}

bool needs_flush(const CudaGpu& gpu) {
  return gpu.attribute(CudaDriver::kRdmaWriteOrder) < CudaDriver::kOrderedForOwner;
}

class CudaAllocation final : public DeviceAllocation {
 public:
  CudaAllocation(std::shared_ptr<const CudaGpu> gpu, uint64_t bytes)
      : gpu_(std::move(gpu)), bytes_(bytes) {}
  ~CudaAllocation() override {
    if (dmabuf_ >= 0) ::close(dmabuf_);
    if (at_ != 0) (void)gpu_->call("freeing device memory", gpu_->driver().free, at_);
  }
  DeviceResult open() {
    const CudaDriver& driver = gpu_->driver();
    const uint64_t pages = (bytes_ + kGpuPageBytes - 1) / kGpuPageBytes * kGpuPageBytes;
    return gpu_->call("allocating device memory", [&] {
      if (const int code = driver.allocate(&at_, pages)) return code;
      // A driver without its open kernel modules may refuse. nvidia-peermem serves then.
      if (driver.export_range == nullptr || gpu_->attribute(CudaDriver::kExportsDmabufs) == 0 ||
          driver.export_range(&dmabuf_, at_, pages, CudaDriver::kDmabufHandle, 0) != 0) {
        dmabuf_ = -1;
      }
      const unsigned on = 1;
      return driver.set_pointer_attribute(&on, CudaDriver::kSynchronousOperations, at_);
    });
  }
  std::span<std::byte> addresses() const override { return {pointer_of(at_), bytes_}; }
  int dmabuf() const override { return dmabuf_; }

 private:
  const std::shared_ptr<const CudaGpu> gpu_;
  const uint64_t bytes_;
  CudaAddress at_ = 0;
  int dmabuf_ = -1;
};

class CudaDevice final : public EngineDevice {
 public:
  explicit CudaDevice(std::shared_ptr<CudaGpu> gpu)
      : gpu_(std::move(gpu)), driver_(gpu_->driver()), fallbacks_(known_fallbacks(*gpu_)) {
    for (size_t i = 0; i < kKernels.size() && loaded_.ok(); ++i)
      loaded_ = gpu_->load(kKernels[i].image, {&kKernels[i].name, 1}, &kernels_[i]);
    if (!loaded_.ok() && kBuiltWithKernels) fallbacks_.push_back(without_kernels(loaded_.message));
  }

  std::string name() const override { return gpu_->name(); }
  std::string pci_address() const override { return gpu_->pci_address(); }
  DeviceResult open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                         std::unique_ptr<OpenedSlab>* out) override {
    return gpu_->open_slab(handle, bytes, out);
  }
  bool reads_views() const override { return reads_views_; }
  bool reads_hbm_views() const override { return true; }
  std::vector<std::string> fallbacks() const override { return fallbacks_; }
  void limit_processors(uint32_t processors) override { processors_ = processors; }

  std::optional<uint64_t> free_bytes() const override {
    size_t free = 0, total = 0;
    (void)gpu_->call("reading the free memory", driver_.memory_info, &free, &total);
    return free;
  }
  DeviceResult allocate_for_rdma(uint64_t bytes, std::unique_ptr<DeviceAllocation>* out) override {
    if (std::string why = why_no_gpu_direct(*gpu_); !why.empty())
      return {CudaDriver::kNotSupported, std::move(why)};
    if (!loaded_.ok()) return loaded_;
    auto made = std::make_unique<CudaAllocation>(gpu_, bytes);
    DeviceResult opened = made->open();
    if (opened.ok()) *out = std::move(made);
    return opened;
  }
  DeviceResult checksum(DeviceStream stream, std::span<ChecksumPiece> table) override {
    const DeviceResult flushed =
        flushes_ ? gpu_->call("flushing a card's writes", driver_.flush_rdma_writes,
                              CudaDriver::kThisContext, CudaDriver::kOrderedForOwner)
                 : DeviceResult();
    return flushed.ok() ? launch("computing checksums", kChecksum, stream, table) : flushed;
  }

  DeviceResult register_host(std::span<const std::byte> memory, HostAccess access) override {
    return gpu_->pin(memory, access);
  }
  void unregister_host(std::span<const std::byte> memory) override { (void)gpu_->unpin(memory); }

  DeviceResult make_stream(DeviceStream* out) override {
    return gpu_->call("creating a stream", driver_.make_stream, out,
                      CudaDriver::kStreamNonBlocking);
  }
  void destroy_stream(DeviceStream stream) override {
    (void)gpu_->call("destroying a stream", driver_.destroy_stream, stream);
  }
  DeviceResult copy(DeviceStream stream, std::span<const CopyPiece> table) override;
  DeviceResult decode(DeviceStream stream, std::span<DecodeJob> table) override {
    return launch("decoding blocks", kDecode, stream, table);
  }

  DeviceResult record(DeviceStream stream, DeviceEvent* out) override {
    return gpu_->record(stream, out);
  }
  DeviceResult wait(DeviceStream stream, DeviceEvent event) override {
    return gpu_->call("ordering a stream after an event", driver_.wait, stream, event, 0U);
  }
  bool passed(DeviceEvent event) override {
    return gpu_->call("querying an event", driver_.query, event).ok();
  }
  DeviceResult synchronize(DeviceEvent event) override {
    return gpu_->call("waiting for a copy", driver_.synchronize, event);
  }
  void destroy_event(DeviceEvent event) override {
    (void)gpu_->call("destroying an event", driver_.destroy_event, event);
  }
  void drain(DeviceStream stream) override { gpu_->drain(stream); }

 private:
  template <class Row>
  DeviceResult launch(const char* what, Kernel kernel, DeviceStream stream,
                      std::span<Row> table) const {
    if (!loaded_.ok()) return {loaded_.code, name() + ": " + without_kernels(loaded_.message)};
    if (table.empty()) return {};
    Row* rows = table.data();
    uint64_t count = table.size();
    std::array<void*, 2> arguments = {&rows, &count};
    const auto blocks = static_cast<unsigned>(std::min<uint64_t>(count, processors_));
    return gpu_->launch(what, kernels_[kernel], blocks, kKernels[kernel].threads, stream,
                        arguments.data());
  }
  int copy_batch(DeviceStream stream, std::span<const CopyPiece> table) const;

  const std::shared_ptr<CudaGpu> gpu_;
  const CudaDriver& driver_;
  const bool reads_views_ = gpu_->pins_read_only();
  const bool flushes_ = needs_flush(*gpu_) && driver_.flush_rdma_writes != nullptr;
  std::array<void*, kKernels.size()> kernels_{};
  DeviceResult loaded_;
  std::vector<std::string> fallbacks_;
  std::atomic<uint32_t> processors_{16};
};

DeviceResult CudaDevice::copy(DeviceStream stream, std::span<const CopyPiece> table) {
  constexpr const char* kWhat = "copying blocks";
  if (table.empty()) return {};
  const auto few_and_large = [table] {
    if (table.size() > kBatchPiecesMax) return false;
    uint64_t bytes = 0;
    for (const CopyPiece& piece : table) bytes += piece.bytes;
    return bytes >= table.size() * kBatchPieceBytesMin;
  };
  // The driver takes no batch on the default stream.
  if (driver_.copy_batch != nullptr && stream != nullptr && (!loaded_.ok() || few_and_large()))
    return gpu_->start(kWhat, [&] { return copy_batch(stream, table); });
  if (loaded_.ok()) return launch(kWhat, kCopy, stream, table);
  return gpu_->start(kWhat, [&] {
    for (const CopyPiece& piece : table) {
      const int code =
          driver_.copy(cuda_address(piece.to), cuda_address(piece.from), piece.bytes, stream);
      if (code != 0) return code;
    }
    return 0;
  });
}

int CudaDevice::copy_batch(DeviceStream stream, std::span<const CopyPiece> table) const {
  std::vector<CudaAddress> to, from;
  std::vector<size_t> bytes;
  for (const CopyPiece& piece : table) {
    to.push_back(cuda_address(piece.to));
    from.push_back(cuda_address(piece.from));
    bytes.push_back(piece.bytes);
  }
  CudaCopyAttributes attributes;
  size_t first = 0;
  return driver_.copy_batch(to.data(), from.data(), bytes.data(), table.size(), &attributes, &first,
                            1, stream);
}
}  // namespace

std::vector<std::string> known_fallbacks(const CudaGpu& gpu) {
  std::vector<std::string> found;
  if (!kBuiltWithKernels) found.push_back(without_kernels("built without nvcc"));
  if (!gpu.pins_read_only()) {
    found.emplace_back(
        "the driver cannot pin read-only memory, so the GPU reads no views of a node's DRAM and a "
        "CPU copies those blocks; try another driver, or give the node an HBM tier");
  }
  return found;
}

std::string why_no_gpu_direct(const CudaGpu& gpu) {
  if (gpu.attribute(CudaDriver::kHasGpuDirect) == 0) return "the GPU has no GPUDirect RDMA";
  const bool flushes =
      gpu.driver().flush_rdma_writes != nullptr &&
      (gpu.attribute(CudaDriver::kRdmaFlushOptions) & CudaDriver::kFlushByHost) != 0;
  return needs_flush(gpu) && !flushes ? "the driver cannot order a card's writes before a kernel"
                                      : "";
}

DeviceResult make_cuda_device(int ordinal, std::unique_ptr<EngineDevice>* out) {
  std::shared_ptr<CudaGpu> gpu;
  if (DeviceResult opened = CudaGpu::open(ordinal, &gpu); !opened.ok()) return opened;
  if (gpu->attribute(CudaDriver::kUsesHostPointers) == 0) {
    return {CudaDriver::kNotSupported,
            gpu->name() + " cannot use the addresses of pinned host memory"};
  }
  *out = std::make_unique<CudaDevice>(std::move(gpu));
  return {};
}
}  // namespace terrace
