#include "tools/cli/hardware/product_check.h"

#include <algorithm>
#include <cmath>

#include "base/limits.h"
#include "client/pool/copy_queue.h"
#include "kernels/probe/matrix_product.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

constexpr uint64_t kProductPieceBytes = 8 * kKiB;  // a plane of a block of Llama 70B on eight GPUs
constexpr double kCopiesMax = 32;                  // beside one product

/// The matrices are in the first half of the rig's memory, and the copies go to the second.
class ProductRun {
 public:
  ProductRun(const GpuRig& rig, uint64_t bytes) : rig_(rig), bytes_(bytes) {
    const auto size = static_cast<uint32_t>(std::sqrt(bytes / 16)) / kProductTile * kProductTile;
    auto* const numbers = reinterpret_cast<float*>(rig.memory().data());
    job_ = {numbers, numbers, numbers + uint64_t{size} * size, size};
    for (uint64_t at = bytes; at < 2 * bytes; at += kProductPieceBytes)
      pieces_.push_back({&rig.memory()[at], &rig.host()[at], kProductPieceBytes});
  }

  /// Verifies the product's last row, and measures the product alone.
  Status open() {
    const char* const name = "terrace_matrix_product";
    TERRACE_RETURN_IF_ERROR(
        status_of(rig_.gpu().load(matrix_product_image(), {&name, 1}, &kernel_)));
    const uint64_t size = job_.size, count = size * size;
    auto* const a = reinterpret_cast<float*>(rig_.host().data());
    for (uint64_t i = 0; i < count; ++i) a[i] = static_cast<float>(i % 7);  // so all sums are exact
    TERRACE_RETURN_IF_ERROR(rig_.upload(count * sizeof(float)));
    TERRACE_ASSIGN_OR_RETURN(alone_, median_seconds([this] { return multiply(); }));
    TERRACE_RETURN_IF_ERROR(rig_.download(2 * count * sizeof(float)));
    for (uint64_t column = 0; column < size; ++column) {
      float sum = 0;
      for (uint64_t i = 0; i < size; ++i) sum += a[count - size + i] * a[i * size + column];
      if (sum != a[2 * count - size + column])
        return error(StatusCode::kDataLoss, "the matrix product differs from the CPU's");
    }
    TERRACE_ASSIGN_OR_RETURN(queue_, CopyQueue::create(rig_.device().get(), 64 * kMiB));
    return ok_status();
  }

  Status measure(uint32_t processors, HardwareReport* report) {
    rig_.device()->limit_processors(processors);
    TERRACE_ASSIGN_OR_RETURN(const double copy,
                             median_seconds([this] { return copy_and_wait(pieces_); }));
    // The copies go on until the product has ended, even if that takes twice as long.
    const auto copies = static_cast<int>(std::min(kCopiesMax, std::ceil(2 * alone_ / copy)));
    const auto start_copies = [this, copies] {
      Status before = copy_and_wait({});
      for (int i = 0; i < copies; ++i) queue_->start(pieces_, std::nullopt, [](const Status&) {});
      return before;
    };
    TERRACE_ASSIGN_OR_RETURN(const double beside,
                             median_seconds([this] { return multiply(); }, start_copies));
    TERRACE_RETURN_IF_ERROR(copy_and_wait({}));
    const std::string name = "copy_processors=" + std::to_string(processors);
    const double rate = static_cast<double>(bytes_) / copy / 1e9;
    report->checks.push_back({name, Verdict::ok,
                              "pieces of 8 KiB at " + fixed(rate, 2) +
                                  " GB/s; a matrix product takes " + fixed(1e3 * beside, 1) +
                                  " ms beside them, and " + fixed(1e3 * alone_, 1) + " ms alone",
                              ""});
    report->figures.push_back({{"check", name},
                               {"copy_gb_per_s", rate},
                               {"matrix_size", job_.size},
                               {"product_alone_ms", 1e3 * alone_},
                               {"product_beside_copy_ms", 1e3 * beside}});
    return ok_status();
  }

 private:
  Status multiply() {
    void* argument = &job_;
    const uint32_t tiles = job_.size / kProductTile;
    return rig_.finish(rig_.gpu().launch("multiplying matrices", kernel_, tiles * tiles,
                                         kProductTile * kProductTile, rig_.stream(), &argument));
  }
  Status copy_and_wait(std::span<const CopyPiece> pieces) {
    return CopyQueue::wait_until_ended(
        [&](const auto& ended) { queue_->start(pieces, std::nullopt, ended); });
  }

  const GpuRig& rig_;
  const uint64_t bytes_;
  SquareProduct job_;
  std::vector<CopyPiece> pieces_;
  void* kernel_ = nullptr;
  double alone_ = 0;  // seconds
  std::unique_ptr<CopyQueue> queue_;
};
}  // namespace

void check_product(const GpuRig& rig, uint64_t bytes, HardwareReport* report) {
  ProductRun run(rig, bytes);
  Status ran = run.open();
  const auto all = static_cast<uint32_t>(rig.gpu().attribute(CudaDriver::kProcessorCount));
  for (const uint32_t processors : {8U, ClientConfig().copy_processors, all}) {
    if (ran.ok()) ran = run.measure(processors, report);
  }
  if (!ran.ok())
    report->checks.push_back({"matrix product", Verdict::fail, ran.message(), kSendReport});
}
}  // namespace terrace
