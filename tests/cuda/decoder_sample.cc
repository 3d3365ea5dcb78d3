// Prints K and V of one block as jobs of the decode kernel, for decoder_ptx_test.py.
// Usage: decoder_sample bfloat16|float16|fp8 exact|hot HEADS [marks|transposed]
//
// The first line has the teams of a thread block. Each other line has a kind, an address and bytes
// in hex. The kinds are job, part, and values, which are what the CPU decodes.
#include <cstdio>
#include <span>
#include <string>
#include <vector>

#include "kernels/codec/cases.h"

namespace terrace::split {
namespace {

std::byte* print(const char* kind, uintptr_t address, std::span<const std::byte> bytes) {
  if (bytes.empty()) return nullptr;
  std::printf("%s %zu ", kind, address);
  for (const std::byte byte : bytes) std::printf("%02x", std::to_integer<unsigned>(byte));
  std::printf("\n");
  return reinterpret_cast<std::byte*>(address);  // NOLINT(performance-no-int-to-ptr)
}

/// Rounds a bfloat16 toward zero, and flushes what would be subnormal.
uint8_t fp8_of(uint32_t value) {
  const uint32_t magnitude = (value & 0x7fff) >> 4, bias = (127 - 7) << 3;
  return static_cast<uint8_t>((value >> 8 & 128) | (magnitude < bias + 8 ? 0 : magnitude - bias));
}

void print_plane(const std::vector<std::string>& words, bool keys) {
  const auto heads = static_cast<uint32_t>(std::stoul(words[2]));
  SplitPlane plane = words.back() == "transposed" ? SplitPlane{16, heads, 128, 1, 16 * 128, 16}
                                                  : SplitPlane{16, heads, 128, heads * 128, 128, 1};
  plane.keys = keys;
  plane.f16 = words[0] == "float16";
  plane.fp8 = words[0] == "fp8";
  plane.bits = keys ? 6 : plane.fp8 ? 5 : 4;
  Case made(plane);
  Dice dice(keys ? 1 : 2);
  fill_like_kv(plane, &dice, made.values.data());
  for (size_t i = 0; plane.fp8 && i < made.values.size(); ++i)
    reinterpret_cast<uint8_t*>(made.values.data())[i] = fp8_of(made.values[i]);
  if (words.back() == "marks") made.mark_bytes.assign(size_t{2} * plane.tiles(), std::byte{0x35});
  made.encode(InstructionSet::scalar);

  std::vector<uint16_t> values;
  DecodeJob job = made.job(words[1] == "exact", &values);
  decode_planes({&job, 1}, InstructionSet::scalar);
  if (plane.fp8) values.resize(values.size() / 2);
  // The planes of an object follow each other without padding, so parts begin at any address.
  const uintptr_t base = uintptr_t{keys ? 1U : 2U} << 40;
  job.values = print("values", base, std::as_bytes(std::span(values)));
  job.marks = print("part", base + 0x1000022, made.mark_bytes);
  job.hot = print("part", base + 0x2000026, made.hot);
  if (job.cold != nullptr) job.cold = print("part", base + 0x3000047, made.cold);
  job.damaged = 7;
  // One team gets both jobs.
  print("job", 4096 + (keys ? 0 : kSplitTeams * sizeof job), std::as_bytes(std::span(&job, 1)));
}
}  // namespace
}  // namespace terrace::split

int main(int argc, char** argv) {
  if (argc < 4) {
    std::fputs("usage: decoder_sample bfloat16|float16|fp8 exact|hot HEADS [marks|transposed]\n",
               stderr);
    return 2;
  }
  std::printf("%u\n", terrace::kSplitTeams);
  for (const bool keys : {true, false}) terrace::split::print_plane({argv + 1, argv + argc}, keys);
  return 0;
}
