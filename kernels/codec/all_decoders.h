// For tests: each decoder that this CPU can run, also that of the CUDA kernel.
#pragma once
#include <array>
#include <cstring>
#include <functional>
#include <vector>

#include "kernels/codec/block_decoder.h"

namespace terrace::split {

/// Runs a phase thread by thread. Each phase has another order, so that a result changes if one
/// thread depends on another within a phase.
class ThreadsInTurn {
 public:
  template <class T>
  using Own = std::array<T, kSplitThreads>;

  template <class Phase>
  void each(const Phase& phase) const {
    ++phases_;
    for (uint32_t i = 0; i < kSplitThreads; ++i) {
      phase((i * (2 * phases_ + 1) + 7 * phases_) % kSplitThreads);
    }
  }

 private:
  mutable uint32_t phases_ = 0;
};

/// Moves a part into exactly the aligned vectors that the kernel may read, for the sanitizer.
inline std::vector<std::byte> move_into_vectors(const std::byte** part, uint64_t bytes) {
  if (*part == nullptr || bytes == 0) return {};
  static_assert(__STDCPP_DEFAULT_NEW_ALIGNMENT__ >= kVectorBytes);
  const uint64_t offset = reinterpret_cast<uintptr_t>(*part) % kVectorBytes;
  std::vector room((offset + bytes + kVectorBytes - 1) / kVectorBytes * kVectorBytes,
                   std::byte{0xDB});
  std::memcpy(&room[offset], *part, bytes);
  *part = &room[offset];
  return room;
}

inline void decode_like_a_gpu(DecodeJob* job) {
  DecodeJob moved = *job;
  const auto marks = move_into_vectors(&moved.marks, uint64_t{2} * job->plane.tiles()),
             hot = move_into_vectors(&moved.hot, hot_bytes_of(job->plane, job->marks)),
             cold = move_into_vectors(&moved.cold, job->cold_bytes);
  const ThreadsInTurn threads;
  CodeTables tables{};
  threads.each([&](uint32_t thread) { tables.fill(thread); });
  TeamMemory memory{};
  std::memset(static_cast<void*>(&memory), 0xDB, sizeof memory);
  job->damaged = decode_in_team(threads, tables, &memory, moved) ? 0 : 1;
}

struct NamedDecoder {
  const char* name;
  std::function<void(DecodeJob*)> decode;
};

inline std::vector<NamedDecoder> all_decoders() {
  std::vector<NamedDecoder> decoders;
  for (const InstructionSet set : instruction_sets()) {
    decoders.push_back({name_of(set), [set](DecodeJob* job) { decode_planes({job, 1}, set); }});
  }
  decoders.push_back({"cuda", decode_like_a_gpu});
  return decoders;
}
}  // namespace terrace::split
