#include "kernels/codec/split.h"

#include "kernels/codec/fp8_format.h"
#include "kernels/codec/tiles.h"

namespace terrace {
namespace {

const split::Codec& codec_of([[maybe_unused]] InstructionSet set) {
#if defined(__x86_64__)
  if (set == InstructionSet::avx512) return split::kAvx512Codec;
  if (set == InstructionSet::avx2) return split::kAvx2Codec;
#elif defined(__aarch64__)
  if (set == InstructionSet::neon) return split::kNeonCodec;
#endif
  return split::kScalarCodec;
}

std::vector<InstructionSet> sets_of_this_cpu() {
  std::vector<InstructionSet> sets;
#if defined(__x86_64__)
  __builtin_cpu_init();
  if (__builtin_cpu_supports("avx2") && __builtin_cpu_supports("bmi2")) {
    if (__builtin_cpu_supports("avx512bw") && __builtin_cpu_supports("avx512vbmi") &&
        __builtin_cpu_supports("avx512vbmi2") && __builtin_cpu_supports("gfni")) {
      sets.push_back(InstructionSet::avx512);
    }
    sets.push_back(InstructionSet::avx2);
  }
#elif defined(__aarch64__)
  sets.push_back(InstructionSet::neon);
#endif
  sets.push_back(InstructionSet::scalar);
  return sets;
}
}  // namespace

uint64_t hot_bytes_of(const SplitPlane& plane, SplitMarks marks) {
  if (plane.fp8) {
    const split::fp8::Squares squares(plane);
    return uint64_t{squares.count} * squares.hot_bytes;
  }
  if (marks == nullptr) return split::unmarked_hot_bytes(plane);
  uint64_t bytes = 0;
  for (split::TileWalk walk(plane, marks); walk.next();) bytes += walk.tile().hot_bytes();
  return bytes;
}

uint64_t cold_bytes_max(const SplitPlane& plane) {
  if (plane.fp8) {
    const uint64_t values = uint64_t{plane.tokens} * plane.heads * plane.head_size;
    return values * split::kTailBitsMax / 8 + split::kColdSlack;
  }
  const uint64_t bit_planes = split::kCodeBits + 1 - plane.bits + (plane.f16 ? split::kLowBits : 0);
  const uint64_t of_token = bit_planes * split::kBitPlaneBytes + split::kTokenRestMax;
  return of_token * plane.tokens * plane.tiles_across() + split::kColdSlack;
}

const char* name_of(InstructionSet set) {
  constexpr std::array kNames = {"scalar", "avx2", "avx512", "neon"};
  return kNames.at(static_cast<size_t>(set));
}

const std::vector<InstructionSet>& instruction_sets() {
  static const std::vector<InstructionSet> sets = sets_of_this_cpu();
  return sets;
}

uint64_t encode_plane(const SplitPlane& plane, const std::byte* values, SplitMarks marks,
                      std::byte* hot, std::byte* cold, InstructionSet set) {
  if (plane.fp8) {
    return split::fp8::encode(plane, reinterpret_cast<const uint8_t*>(values),
                              reinterpret_cast<uint8_t*>(hot), reinterpret_cast<uint8_t*>(cold));
  }
  return codec_of(set).encode(plane, reinterpret_cast<const uint16_t*>(values), marks,
                              reinterpret_cast<uint8_t*>(hot), reinterpret_cast<uint8_t*>(cold));
}

void decode_planes(std::span<DecodeJob> jobs, InstructionSet set) {
  const split::Codec& codec = codec_of(set);
  for (size_t i = 0; i < jobs.size(); ++i) {
    const DecodeJob& next = jobs[i + 1 < jobs.size() && !jobs[i + 1].plane.fp8 ? i + 1 : i];
    const bool whole =
        jobs[i].plane.fp8 ? split::fp8::decode(jobs[i]) : codec.decode(jobs[i], next);
    jobs[i].damaged = whole ? 0 : 1;
  }
}
}  // namespace terrace
