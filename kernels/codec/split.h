// The split codec: divides each value of K or V into a hot part, which approximates it, and
// a cold part, which makes it exact. docs/reference/formats-split.md has the bytes. All functions
// are thread-safe, and all instruction sets give the same bytes.
//
// A plane is coded in tiles of up to 16 tokens and 64 channels. The channels of a token are those
// of all its heads, head after head. Tiles are in the order of their tokens, then their channels.
#pragma once
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

namespace terrace {

inline constexpr uint32_t kTileTokens = 16, kTileChannels = 64;
inline constexpr uint32_t kSplitThreads = 32;  // that decode one plane in the CUDA kernel
inline constexpr uint32_t kSplitTeams = 8;     // of so many threads, in one thread block

/// K or V of some heads and tokens. Channel c of head h of token t is the value number
/// t * token_stride + h * head_stride + c * channel_stride. No two of them may be the same.
struct SplitPlane {
  uint32_t tokens = 0, heads = 0, head_size = 0;
  uint32_t token_stride = 0, head_stride = 0, channel_stride = 0;
  uint8_t bits = 0;   // of a value in the hot part, with the sign; 3 to 6
  bool keys = false;  // the tokens of a channel share an exponent; else 16 channels of a token
  bool f16 = false;   // else bfloat16
  /// e4m3 in place of both. Such a plane has 5 or 6 bits and no marks. Its tokens and its head size
  /// are multiples of 16.
  bool fp8 = false;

  constexpr uint32_t tiles_across() const {
    return (heads * head_size + kTileChannels - 1) / kTileChannels;
  }
  constexpr uint32_t tiles() const {
    return (tokens + kTileTokens - 1) / kTileTokens * tiles_across();
  }
};

/// Marks move bits to important tokens. A plane has none (null), or two bytes for each tile, little
/// endian, at any alignment. If bit t is set, token t of the tile gets one hot bit more than
/// SplitPlane::bits, else one less. Bits beyond the tile's tokens are ignored.
using SplitMarks = const std::byte*;

/// The exact size of the plane's hot part.
uint64_t hot_bytes_of(const SplitPlane& plane, SplitMarks marks);
/// The room that encode_plane() needs for the cold part, with any marks.
uint64_t cold_bytes_max(const SplitPlane& plane);

/// One plane to decode. The CUDA kernel reads a table of these.
struct DecodeJob {
  SplitPlane plane;
  std::byte* values = nullptr;     // value number 0; aligned to 2 bytes
  const std::byte* hot = nullptr;  // hot_bytes_of() bytes
  SplitMarks marks = nullptr;
  const std::byte* cold = nullptr;  // null: each value is the middle of what its hot bits allow
  uint32_t cold_bytes = 0;
  /// The decoder sets it to 1 if the cold part is shorter or longer than the codes say, else to 0.
  /// The values of a damaged plane are undefined.
  uint32_t damaged = 0;
};

#ifndef __CUDACC__  // kernels are C++17
enum class InstructionSet : uint8_t { scalar, avx2, avx512, neon };
const char* name_of(InstructionSet set);
/// Those that this CPU has, the fastest first.
const std::vector<InstructionSet>& instruction_sets();

/// Writes hot_bytes_of() bytes to `hot`. Returns the size of the cold part, and may write to all
/// cold_bytes_max() bytes of `cold`.
uint64_t encode_plane(const SplitPlane& plane, const std::byte* values, SplitMarks marks,
                      std::byte* hot, std::byte* cold,
                      InstructionSet set = instruction_sets().front());
/// Trusts the planes and the addresses, but no byte of the marks or of the parts. Reads no byte
/// outside of them, and writes only the planes' values.
void decode_planes(std::span<DecodeJob> jobs, InstructionSet set = instruction_sets().front());
#endif
}  // namespace terrace
