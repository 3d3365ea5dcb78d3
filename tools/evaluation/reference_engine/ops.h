// The arithmetic of a decoder in float32, and its memory. The functions are pure and thread-safe.
// For given shapes they always add in the same order, so equal inputs give equal bits.
#pragma once
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <memory>
#include <span>
#include <string>

#include "base/check.h"
#include "kernels/recompute/matrix_product.h"

namespace terrace {

/// Makes the matrix product use one thread, for the whole process: another number would change the
/// last bits of the result. Idempotent; every model calls it.
void fix_matrix_threads();
/// Names the matrix kernels that are selected for this CPU. Other kernels give other last bits.
std::string matrix_kernels();

/// An array of floats of fixed size, aligned to a cache line. Move-only.
class FloatArray {
 public:
  FloatArray() = default;
  /// Uninitialized.
  explicit FloatArray(size_t count);
  float* data() { return data_.get(); }
  const float* data() const { return data_.get(); }
  size_t size() const { return size_; }
  std::span<float> span() { return {data_.get(), size_}; }
  std::span<const float> span() const { return {data_.get(), size_}; }

 private:
  struct Free {
    void operator()(float* data) const { std::free(data); }
  };
  std::unique_ptr<float, Free> data_;
  size_t size_ = 0;
};

/// out = a * b.
void multiply(const MatrixView& a, const MatrixView& b, const MutableMatrix& out);

/// out = x / sqrt(mean(x^2) + epsilon) * weight (Zhang and Sennrich 2019).
void rms_norm(std::span<const float> x, std::span<const float> weight, float epsilon,
              std::span<float> out);
/// x[i] += y[i].
void add(std::span<float> x, std::span<const float> y);
/// gate = silu(gate) * up.
void swiglu(std::span<float> gate, std::span<const float> up);
/// Turns scale * scores into probabilities, in place.
void softmax(std::span<float> scores, float scale);
/// The index of the greatest value; of equal ones, the first.
uint32_t argmax(std::span<const float> values);
}  // namespace terrace
