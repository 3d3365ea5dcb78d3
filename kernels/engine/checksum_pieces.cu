// CRC32C of pieces of device memory. CudaDevice loads this kernel by its name.
//
// A CRC is a polynomial's remainder, so each thread can take every 64th vector of a piece, and the
// results add up. Bit 31 of a word is the coefficient of x^0.
#include "kernels/engine/copy_piece.h"

namespace terrace::checksum_kernel {
constexpr uint32_t kTeam = kChecksumTeamThreads, kTeams = kPieceThreads / kTeam;
constexpr uint32_t kPolynomial = 0x82F63B78, kOne = 0x80000000, kVectorBits = 128;
static_assert(kPieceThreads == 4 * 256 && sizeof(ChecksumPiece) == sizeof(uint4));

__host__ __device__ constexpr uint32_t times_x(uint32_t a) {
  return a >> 1 ^ ((a & 1) != 0 ? kPolynomial : 0);
}
__host__ __device__ constexpr uint32_t product(uint32_t a, uint32_t b) {
  uint32_t sum = 0;
  for (; a != 0; a <<= 1, b = times_x(b)) sum ^= (a & kOne) != 0 ? b : 0;
  return sum;
}
__host__ __device__ constexpr uint32_t x_to_the(uint32_t exponent) {
  uint32_t power = kOne;
  for (uint32_t square = times_x(kOne); exponent != 0; exponent >>= 1) {
    if ((exponent & 1) != 0) power = product(power, square);
    square = product(square, square);
  }
  return power;
}

struct Constants {
  uint32_t steps[kPieceThreads];  // as share_of() takes them
  uint32_t to_the_end[kTeam];     // x to the bits behind a thread's last vector, and 32 more
};
__host__ __device__ constexpr Constants make_constants() {
  Constants made{};
  const uint32_t row = x_to_the(kTeam * kVectorBits);
  for (uint32_t i = 0; i < kPieceThreads; ++i)
    made.steps[i] = product((i % 256) << (i / 256 * 8), row);
  for (uint32_t thread = 0; thread < kTeam; ++thread)
    made.to_the_end[thread] = x_to_the((kTeam - 1 - thread) * kVectorBits + 32);
  return made;
}
/// In global memory, because constant memory serves the threads of a warp one address at a time.
__device__ constexpr Constants kConstants = make_constants();

__device__ inline uint32_t add_bytes(uint32_t state, uintptr_t from, uintptr_t end) {
  for (; from < end; ++from) {
    state ^= __ldcv(reinterpret_cast<const unsigned char*>(from));
    for (uint32_t bit = 0; bit < 8; ++bit) state = times_x(state);
  }
  return state;
}

/// A piece has bytes up to `body`, whole vectors up to `tail`, and bytes again.
struct Layout {
  __device__ explicit Layout(uint4 row) : head(row.x | uint64_t{row.y} << 32), end(head + row.z) {
    const uintptr_t aligned = (head + sizeof(uint4) - 1) / sizeof(uint4) * sizeof(uint4);
    body = aligned < end ? aligned : end;
    vectors = static_cast<uint32_t>((end - body) / sizeof(uint4));
  }
  __device__ uintptr_t tail() const { return body + uint64_t{vectors} * sizeof(uint4); }
  uintptr_t head, end, body;
  uint32_t vectors;
};

/// The share of one thread in the state behind the last vector. The team's last thread has that
/// vector. `steps` multiplies by a whole row of the team, one byte at a time.
__device__ inline uint32_t share_of(const Layout& piece, uint32_t thread, const uint32_t* steps,
                                    uint32_t to_the_end) {
  const auto step = [steps](uint32_t a) {
    return steps[a & 255] ^ steps[256 + (a >> 8 & 255)] ^ steps[512 + (a >> 16 & 255)] ^
           steps[768 + (a >> 24)];
  };
  uint4 sum = {0, 0, 0, 0};
  for (uint32_t at = (thread + piece.vectors) % kTeam; at < piece.vectors; at += kTeam) {
    uint4 next = __ldcv(reinterpret_cast<const uint4*>(piece.body) + at);
    if (at == 0) next.x ^= add_bytes(~0U, piece.head, piece.body);
    sum = {step(sum.x) ^ next.x, step(sum.y) ^ next.y, step(sum.z) ^ next.z, step(sum.w) ^ next.w};
  }
  // kPolynomial is x^32.
  const uint32_t joined =
      product(product(product(sum.x, kPolynomial) ^ sum.y, kPolynomial) ^ sum.z, kPolynomial);
  return product(joined ^ sum.w, to_the_end);
}

extern "C" __global__ void __launch_bounds__(kPieceThreads)
    terrace_checksum_pieces(ChecksumPiece* pieces, uint64_t count) {
  __shared__ uint32_t steps[kPieceThreads];
  __shared__ uint32_t shares[kPieceThreads];
  const uint32_t thread = threadIdx.x % kTeam;
  steps[threadIdx.x] = kConstants.steps[threadIdx.x];
  const uint32_t to_the_end = kConstants.to_the_end[thread];
  for (uint64_t first = blockIdx.x; first < count; first += uint64_t{kTeams} * gridDim.x) {
    const uint64_t index = first + uint64_t{threadIdx.x / kTeam} * gridDim.x;
    const Layout piece(index < count ? __ldcv(reinterpret_cast<const uint4*>(pieces) + index)
                                     : uint4{0, 0, 0, 0});
    __syncthreads();
    shares[threadIdx.x] = share_of(piece, thread, steps, to_the_end);
    __syncthreads();
    if (thread != 0 || index >= count) continue;
    uint32_t state = piece.vectors == 0 ? add_bytes(~0U, piece.head, piece.body) : 0;
    for (uint32_t i = 0; i < kTeam; ++i) state ^= shares[threadIdx.x + i];
    pieces[index].crc = ~add_bytes(state, piece.tail(), piece.end);
  }
}
}  // namespace terrace::checksum_kernel
