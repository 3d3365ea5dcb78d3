// A plain matrix product that fills the GPU as a model's step does. `terrace doctor --hardware`
// times it beside a copy.
#pragma once
#include <cstdint>

namespace terrace {

inline constexpr uint32_t kProductTile = 32;  // a thread block computes so many rows and columns

/// c = a * b, all square and by rows. `size` is a multiple of kProductTile.
struct SquareProduct {
  const float* a = nullptr;
  const float* b = nullptr;
  float* c = nullptr;
  uint32_t size = 0;
};

/// The PTX of the kernel terrace_matrix_product(SquareProduct). Null: built without nvcc.
const char* matrix_product_image();
}  // namespace terrace
