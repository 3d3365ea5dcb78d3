#include "kernels/cuda_gpu.h"

#include <algorithm>
#include <array>
#include <cctype>
#include <thread>
#include <utility>

namespace terrace {
namespace {

class OpenedCudaSlab final : public OpenedSlab {
 public:
  OpenedCudaSlab(std::shared_ptr<const CudaGpu> gpu, CudaAddress at, uint64_t bytes)
      : gpu_(std::move(gpu)), at_(at), bytes_(bytes) {}
  ~OpenedCudaSlab() override {
    (void)gpu_->call("closing a slab", gpu_->driver().close_handle, at_);
  }
  std::byte* address() const override { return pointer_of(at_); }
  DeviceResult read(uint64_t offset, std::span<std::byte> into) const override {
    if (offset > bytes_ || into.size() > bytes_ - offset) {
      return {CudaDriver::kInvalidValue,
              "a read ends outside of a slab of " + std::to_string(bytes_) + " bytes"};
    }
    return gpu_->call("reading a slab", gpu_->driver().copy_to_host, into.data(), at_ + offset,
                      into.size());
  }

 private:
  const std::shared_ptr<const CudaGpu> gpu_;
  const CudaAddress at_;
  const uint64_t bytes_;
};
}  // namespace

DeviceResult CudaGpu::find(int ordinal, std::shared_ptr<CudaGpu>* out) {
  std::shared_ptr<CudaGpu> gpu(new CudaGpu);
  const CudaDriver& driver = gpu->driver_;
  if (DeviceResult loaded = CudaDriver::load("libcuda.so.1", &gpu->driver_); !loaded.ok())
    return loaded;
  std::array<char, 128> model{};
  int code = driver.init(0);
  if (code == 0) code = driver.device(&gpu->device_, ordinal);
  if (code == 0) code = driver.device_name(model.data(), model.size() - 1, gpu->device_);
  if (code != 0) return driver.result_of(code, "opening the GPU");
  gpu->name_ = "cuda:" + std::to_string(ordinal) + " " + model.data();
  *out = std::move(gpu);
  return {};
}

DeviceResult CudaGpu::open(int ordinal, std::shared_ptr<CudaGpu>* out) {
  const DeviceResult found = find(ordinal, out);
  return found.ok() ? (*out)->enter() : found;
}

CudaGpu::~CudaGpu() {
  for (void* const module : modules_)
    (void)call("unloading a kernel", driver_.unload_module, module);
  if (context_ != nullptr) (void)driver_.release_context(device_);
}

std::string CudaGpu::pci_address() const {
  std::array<char, 32> text{};
  if (driver_.pci_address(text.data(), text.size() - 1, device_) != 0) return {};
  std::string address = text.data();  // the driver has capitals, and sysfs has not
  std::ranges::transform(address, address.begin(),
                         [](unsigned char c) { return static_cast<char>(std::tolower(c)); });
  return address;
}

std::string CudaGpu::cuda_version() const {
  int version = 0;
  (void)driver_.version(&version);
  return std::to_string(version / 1000) + "." + std::to_string(version % 1000 / 10);
}

int CudaGpu::attribute(int number) const {
  int value = 0;
  return driver_.attribute(&value, number, device_) == 0 ? value : 0;
}

DeviceResult CudaGpu::enter() {
  return driver_.result_of(driver_.retain_context(&context_, device_), "opening the GPU");
}

DeviceResult CudaGpu::select() const {
  void* context = nullptr;
  const int code = driver_.retain_context(&context, device_);
  return driver_.result_of(code == 0 ? driver_.select_context(context) : code, "selecting the GPU");
}

DeviceResult CudaGpu::load(const char* image, std::span<const char* const> names, void** kernels) {
  if (image == nullptr) return {CudaDriver::kNotSupported, "this library was built without nvcc"};
  return call("loading the kernels", [&] {
    void* module = nullptr;
    int code = driver_.load_module(&module, image);
    if (code == 0) modules_.push_back(module);
    for (size_t i = 0; i < names.size() && code == 0; ++i)
      code = driver_.function(&kernels[i], module, names[i]);
    return code;
  });
}

DeviceResult CudaGpu::launch(const char* what, void* kernel, unsigned blocks, unsigned threads,
                             DeviceStream stream, void** arguments) const {
  return start(what, driver_.launch, kernel, blocks, 1U, 1U, threads, 1U, 1U, 0U, stream, arguments,
               nullptr);
}

bool CudaGpu::pins_read_only() const {
  return attribute(CudaDriver::kRegistersReadOnly) != 0 ||
         attribute(CudaDriver::kUsesHostPageTables) != 0;
}

DeviceResult CudaGpu::pin(std::span<const std::byte> memory, HostAccess access) const {
  // A GPU that uses the host's page tables obeys their rights, and needs no flag.
  const bool flagged =
      access == HostAccess::read_only && attribute(CudaDriver::kUsesHostPageTables) == 0;
  const unsigned flags = CudaDriver::kRegisterPortable | CudaDriver::kRegisterMapped |
                         (flagged ? CudaDriver::kRegisterReadOnly : 0);
  return call("pinning host memory", driver_.register_host, const_cast<std::byte*>(memory.data()),
              memory.size(), flags);
}

DeviceResult CudaGpu::unpin(std::span<const std::byte> memory) const {
  return call("unpinning host memory", driver_.unregister_host,
              const_cast<std::byte*>(memory.data()));
}

DeviceResult CudaGpu::record(DeviceStream stream, void** event) const {
  return call("recording an event", [&] {
    const int made =
        driver_.make_event(event, CudaDriver::kEventBlocking | CudaDriver::kEventWithoutTiming);
    const int recorded = made == 0 ? driver_.record(*event, stream) : made;
    if (made == 0 && recorded != 0) (void)driver_.destroy_event(*event);
    return recorded;
  });
}

void CudaGpu::give_up() const {
  Time never = kNever;
  given_up_at_.compare_exchange_strong(never, std::chrono::steady_clock::now());
}

/// The two kinds of wait use different functions of the driver, so one that keeps failing is no
/// obstacle.
bool CudaGpu::try_to_drain(DeviceStream stream) const {
  constexpr const char* kWhat = "waiting for a stream";
  const auto runs_nothing = [](const DeviceResult& waited) {
    return waited.ok() || std::ranges::count(CudaDriver::kFatalErrors, waited.code) > 0;
  };
  if (runs_nothing(call(kWhat, driver_.drain, stream))) return true;
  void* event = nullptr;
  if (!record(stream, &event).ok()) return false;
  const DeviceResult waited = call(kWhat, driver_.synchronize, event);
  (void)call("destroying an event", driver_.destroy_event, event);
  return runs_nothing(waited);
}

/// A dead GPU may answer every call with an error that cuda.h does not call fatal, so the attempts
/// need an end. Should the GPU be alive, its last launch has had seconds for milliseconds of work.
void CudaGpu::drain(DeviceStream stream) const {
  constexpr std::chrono::seconds kPatience(5);
  const Time began = std::chrono::steady_clock::now();
  while (!try_to_drain(stream)) {
    const Time long_ago = std::chrono::steady_clock::now() - kPatience;
    if (given_up_at_.load() < long_ago) return;
    if (began < long_ago) give_up();
    std::this_thread::sleep_for(std::chrono::milliseconds(1));
  }
}

DeviceResult CudaGpu::open_slab(const DeviceSlabHandle& handle, uint64_t bytes,
                                std::unique_ptr<OpenedSlab>* out) const {
  CudaAddress at = 0;
  DeviceResult opened = call("opening another process's device memory", driver_.open_handle, &at,
                             CudaIpcHandle{handle.bytes}, CudaDriver::kLazyPeerAccess);
  if (opened.ok()) *out = std::make_unique<OpenedCudaSlab>(shared_from_this(), at, bytes);
  return opened;
}
}  // namespace terrace
