// Goal: no bytes in the marks or the parts of a plane make a decoder of the split codec leave its
// buffers, and all decoders agree on them. Method: the first byte chooses the plane, and whether it
// has marks. The others are the marks, the hot part and the cold part, each in a buffer of its
// exact size.
#include <algorithm>
#include <optional>

#include "base/check.h"
#include "kernels/codec/all_decoders.h"
#include "kernels/codec/cases.h"

namespace terrace::split {
namespace {

/// Takes `count` bytes from the front, and fills up with zeros.
std::vector<std::byte> take(std::span<const std::byte>* input, size_t count) {
  std::vector<std::byte> taken(count);
  const size_t there = std::min(count, input->size());
  std::copy_n(input->begin(), there, taken.begin());
  *input = input->subspan(there);
  return taken;
}

Case case_of(size_t number) {
  return number % 40 >= 32 ? random_fp8_case(number) : random_case(number);
}

void try_decoders(const Case& made, bool exact) {
  std::optional<std::vector<uint16_t>> first;  // empty if damaged
  for (const NamedDecoder& decoder : all_decoders()) {
    std::vector<uint16_t> out;
    DecodeJob job = made.job(exact, &out);
    decoder.decode(&job);
    TERRACE_CHECK(exact || job.damaged == 0);
    if (job.damaged != 0) out.clear();
    if (!first) first = out;
    TERRACE_CHECK(out == *first);
  }
}
}  // namespace

extern "C" int LLVMFuzzerTestOneInput(const uint8_t* data, size_t size) {
  if (size == 0) return 0;
  std::span input = std::as_bytes(std::span(data + 1, size - 1));
  Case made = case_of(data[0]);
  made.mark_bytes = take(&input, made.mark_bytes.size());
  made.hot = take(&input, hot_bytes_of(made.plane, made.marks()));
  made.cold = take(&input, input.size());
  try_decoders(made, false);
  try_decoders(made, true);
  return 0;
}

extern "C" size_t TerraceFuzzSeed(size_t i, uint8_t* out, size_t out_max) {
  if (i >= 40) return 0;
  Case made = case_of(i);
  made.encode(InstructionSet::scalar);
  std::vector bytes = {static_cast<std::byte>(i)};
  for (const auto* part : {&made.mark_bytes, &made.hot, &made.cold}) {
    bytes.insert(bytes.end(), part->begin(), part->end());
  }
  const size_t size = std::min(bytes.size(), out_max);
  std::memcpy(out, bytes.data(), size);
  return size;
}
}  // namespace terrace::split
