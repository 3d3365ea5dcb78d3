#include "tests/cuda/stand_in_kernels.h"

#include "tests/cuda/thread_block.h"
// After thread_block.h. NOLINTBEGIN(bugprone-suspicious-include)
#include "kernels/codec/decode_planes.cu"
#include "kernels/documents/device_code.cu"
#include "kernels/engine/checksum_pieces.cu"
#include "kernels/engine/copy_pieces.cu"
#include "kernels/probe/matrix_product.cu"
// NOLINTEND(bugprone-suspicious-include)

namespace terrace::stand_in {
namespace {

void add_moves(const CopyPiece& row, std::vector<Move>* moves) {
  moves->push_back({row.to, row.from, row.bytes});
}
void add_moves(const ChecksumPiece& row, std::vector<Move>* moves) {
  moves->push_back({nullptr, row.from, row.bytes});
}
void add_moves(const DecodeJob& row, std::vector<Move>* moves) {
  moves->push_back({nullptr, row.hot, 1});  // its marks say how long it is
  if (row.marks != nullptr) moves->push_back({nullptr, row.marks, size_t{2} * row.plane.tiles()});
  if (row.cold != nullptr) moves->push_back({nullptr, row.cold, row.cold_bytes});
}

template <class Job>
Kernel kernel_of(void (*function)(Job)) {
  return [function](void** arguments) {
    return Launch{[function, job = *static_cast<Job*>(arguments[0])] { function(job); }};
  };
}

template <class Row>
Kernel kernel_of(void (*function)(Row*, uint64_t)) {
  return [function](void** arguments) {
    const std::span table(*static_cast<Row**>(arguments[0]), *static_cast<uint64_t*>(arguments[1]));
    const auto moves = [table] {
      std::vector<Move> all;
      for (const Row& row : table) add_moves(row, &all);
      return all;
    };
    return Launch{[function, table] { function(table.data(), table.size()); }, std::as_bytes(table),
                  moves};
  };
}
}  // namespace

const std::map<std::string, Kernel>& kernels_by_name() {
#define TERRACE_KERNEL(space, name) \
  { #name, kernel_of(&space::name) }
  static const std::map<std::string, Kernel> all = {
      TERRACE_KERNEL(copy_kernel, terrace_copy_pieces),
      TERRACE_KERNEL(checksum_kernel, terrace_checksum_pieces),
      TERRACE_KERNEL(decode_kernel, terrace_decode_planes),
      TERRACE_KERNEL(product_kernel, terrace_matrix_product),
      TERRACE_KERNEL(kernels::device, terrace_rope_scatter_kernel),
      TERRACE_KERNEL(kernels::device, terrace_selection_kernel),
      TERRACE_KERNEL(kernels::device, terrace_deviation_kernel),
      TERRACE_KERNEL(kernels::device, terrace_merge_kernel)};
#undef TERRACE_KERNEL
  return all;
}
}  // namespace terrace::stand_in
