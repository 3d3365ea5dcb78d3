// Checks the split codec's kernel on the GPU, started by CudaDevice as in the library, with the
// table and the parts in pinned host memory. Every byte is compared with the CPU version.
#include <cstring>
#include <deque>
#include <memory>

#include "kernels/check/check.h"
#include "kernels/codec/cases.h"
#include "kernels/engine/cuda_device.h"

namespace terrace::gpu_check {
namespace {

/// Pinned memory that is handed out piece by piece.
class Pinned {
 public:
  explicit Pinned(size_t bytes) { must(cudaMallocHost(&first_, bytes), "cudaMallocHost"); }
  Pinned(const Pinned&) = delete;
  Pinned& operator=(const Pinned&) = delete;
  ~Pinned() { (void)cudaFreeHost(first_); }

  /// Null for nothing. A table must be the first piece, because pieces are not aligned.
  template <class T>
  T* add(const std::vector<T>& items) {
    if (items.empty()) return nullptr;
    void* const at = static_cast<std::byte*>(first_) + used_;
    std::memcpy(at, items.data(), items.size() * sizeof(T));
    used_ += items.size() * sizeof(T);
    return static_cast<T*>(at);
  }

 private:
  void* first_ = nullptr;
  size_t used_ = 0;
};

DecodeJob pinned_job(const split::Case& of, std::byte* values, Pinned* pinned) {
  return {of.plane,
          values,
          pinned->add(of.hot),
          pinned->add(of.mark_bytes),
          pinned->add(of.cold),
          static_cast<uint32_t>(of.cold.size()),
          7};
}
}  // namespace

void check_codec(Table* table) {
  table->section("The split codec's decoder against its CPU version, byte for byte");
  std::unique_ptr<EngineDevice> device;
  must(make_cuda_device(0, &device));
  constexpr size_t kCases = 300;
  for (const std::string what : {"exact", "hot only", "a cut cold part is reported"}) {
    const bool exact = what != "hot only", cut = exact && what != "exact";
    Pinned pinned(size_t{64} << 20);
    const std::span jobs(pinned.add(std::vector<DecodeJob>(kCases)), kCases);
    std::vector<std::vector<uint16_t>> wanted(kCases);
    std::deque<DeviceBuffer> values;
    for (size_t i = 0; i < kCases; ++i) {
      split::Case made = i % 4 == 3 ? split::random_fp8_case(i) : split::random_case(i);
      made.encode(InstructionSet::scalar);
      DecodeJob on_cpu = made.job(exact, &wanted[i]);
      const DeviceBuffer& buffer = values.emplace_back(2 * wanted[i].size());
      must(cudaMemset(buffer.data(), split::Case::kGap & 255, buffer.size()), "cudaMemset");
      decode_planes({&on_cpu, 1}, InstructionSet::scalar);
      jobs[i] = pinned_job(made, buffer.data(), &pinned);
      if (!exact) jobs[i].cold = nullptr;
      if (cut) --jobs[i].cold_bytes;
    }
    must(device->decode(nullptr, jobs));
    must(cudaDeviceSynchronize(), "decoding");
    size_t wrong = 0;
    for (size_t i = 0; i < kCases; ++i) {
      const bool same =
          std::memcmp(values[i].bytes().data(), wanted[i].data(), values[i].size()) == 0;
      if (cut ? jobs[i].damaged != 1 : jobs[i].damaged != 0 || !same) ++wrong;
    }
    table->check(what, wrong == 0, std::to_string(wrong) + " of 300 planes wrong");
  }
}

void measure_codec(Table* table) {
  table->section(
      "Decoding from pinned memory and a plain copy: planes of 16 tokens, 8 heads of 128");
  std::unique_ptr<EngineDevice> device;
  must(make_cuda_device(0, &device));
  constexpr size_t kPlanes = 4096, kPlaneBytes = 32768;
  split::Case made({16, 8, 128, 1024, 128, 1, 5, true, false});
  split::Dice dice(1);
  split::fill_like_kv(made.plane, &dice, made.values.data());
  made.encode(InstructionSet::scalar);
  const DeviceBuffer cache(kPlanes * kPlaneBytes);
  Pinned pinned(cache.size());
  const std::span jobs(pinned.add(std::vector<DecodeJob>(kPlanes)), kPlanes);
  for (size_t i = 0; i < kPlanes; ++i)
    jobs[i] = pinned_job(made, cache.data() + i * kPlaneBytes, &pinned);
  const double copy = seconds_per_call(5, 10, nullptr, [&] {
    must(cudaMemcpyAsync(cache.data(), jobs.data(), cache.size(), cudaMemcpyHostToDevice),
         "a copy");
  });
  for (const char* const what : {"exact", "hot only"}) {
    const double decode =
        seconds_per_call(5, 10, nullptr, [&] { must(device->decode(nullptr, jobs)); });
    table->rate(what, static_cast<double>(cache.size()) / decode / 1e9, copy / decode, 0);
    for (DecodeJob& job : jobs) job.cold = nullptr;
  }
}
}  // namespace terrace::gpu_check
