// Divides the vectors of a scope into lists, by spherical k-means around their mean. Without the
// mean, embeddings that share a direction would crowd into a few lists.
#pragma once
#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <vector>

#include "server/index/store/entry.h"
#include "server/index/store/vector_math.h"

namespace terrace::vectors {

inline constexpr size_t kListsMax = 4096;

/// Immutable.
class Centroids {
 public:
  /// `points`: the mean of all vectors, then the centroid of each list.
  Centroids(size_t dimensions, std::vector<float> points);
  /// From a sample of `entries`, which is not empty. Nothing if `cancelled` has said so.
  static std::optional<Centroids> train(size_t dimensions, std::span<const EntryRef> entries,
                                        const std::function<bool()>& cancelled);

  size_t dimensions() const { return dimensions_; }
  size_t lists() const { return offsets_.size(); }
  const std::vector<float>& points() const { return points_; }
  const float* centroid(size_t list) const { return &points_[(list + 1) * dimensions_]; }

  /// For each entry, the list with the highest score.
  std::vector<uint16_t> assign(std::span<const EntryRef> entries) const;
  /// For each list, how far the vector lies from the mean in the direction of the centroid.
  std::vector<float> scores(const float* vector) const;
  /// How much the difference between the scores of two lists changes for each unit that a vector
  /// moves across their border.
  float slope(size_t a, size_t b) const;

 private:
  const float* direction(size_t list) const { return &directions_[list * dimensions_]; }

  size_t dimensions_;
  std::vector<float> points_;
  AlignedVector<float> directions_;  // from the mean to each centroid; of length 1 or 0
  std::vector<float> offsets_;       // dot(mean, direction)
};
}  // namespace terrace::vectors
