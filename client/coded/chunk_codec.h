// Turns the bytes of a chunk into its hot and its cold part, and those into work for a decoder.
// docs/reference/formats-split.md has the bytes. Immutable; no I/O.
#pragma once
#include <functional>
#include <span>
#include <vector>

#include "base/status.h"
#include "client/hot_cold.h"
#include "kernels/codec/split.h"

namespace terrace {

class ChunkCodec {
 public:
  /// The planes have passed check_planes().
  ChunkCodec(std::vector<CodedPlane> planes, uint64_t chunk_bytes);

  const std::vector<CodedPlane>& planes() const { return planes_; }
  uint64_t chunk_bytes() const { return chunk_bytes_; }
  uint32_t score_tokens() const { return score_tokens_; }
  /// Of every hot part, with or without scores.
  uint64_t hot_bytes() const { return hot_bytes_; }
  /// The room that encode() needs.
  uint64_t parts_bytes_max() const { return hot_bytes_ + cold_bytes_max_; }
  /// The bytes of both parts of real KV, as a share of the chunk's.
  double usual_share() const;

  /// kInvalidArgument: the scores are not those of so many chunks.
  Status check(const Scores& scores, size_t chunks) const;
  /// Writes the hot part to `parts`, and the cold part behind it. Returns the size of the cold
  /// part. `scores` are those of this chunk.
  uint64_t encode(std::span<const std::byte> chunk, const Scores& scores,
                  std::span<std::byte> parts) const;

  // The head of a part is its first bytes. It says where each plane is.

  uint64_t hot_head_bytes() const;
  uint64_t cold_head_bytes() const;
  /// The offset of each plane in a part, and the end of the last one.
  using Starts = std::vector<uint32_t>;
  /// Empty: it is no hot part of this namespace.
  Starts hot_starts(std::span<const std::byte> hot_head) const;
  /// Empty: the cold part is not one of `cold_bytes` that was made together with the hot one.
  Starts cold_starts(std::span<const std::byte> hot_head, std::span<const std::byte> cold_head,
                     uint64_t cold_bytes) const;
  /// So many first planes contain all that begin before this offset of the chunk.
  size_t planes_before(uint64_t offset) const;
  /// A job without addresses, except for its marks, which are in `hot_head`.
  DecodeJob job_for(size_t plane, std::span<const std::byte> hot_head) const;

  /// The address to which the byte at this offset of the chunk goes.
  using Destination = std::function<std::byte*(uint64_t offset)>;
  /// Appends one job for each plane of two whole parts. False: they are refused.
  bool add_jobs(std::span<const std::byte> hot, std::span<const std::byte> cold,
                const Destination& destination, std::vector<DecodeJob>* jobs) const;

 private:
  /// Empty: the scores prefer nothing.
  std::vector<std::byte> marks_for(const Scores& scores) const;

  const std::vector<CodedPlane> planes_;
  const uint64_t chunk_bytes_;
  std::vector<SplitPlane> shapes_;  // of the planes
  std::vector<uint64_t> marks_at_;  // of the planes, in a hot part
  uint64_t hot_bytes_ = 0, cold_bytes_max_ = 0;
  uint64_t marks_bytes_ = 0;
  uint32_t score_heads_ = 0, score_tokens_ = 0;
};
}  // namespace terrace
