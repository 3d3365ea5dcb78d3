#include "server/index/store/centroids.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <utility>

#include "base/system/prng.h"

namespace terrace::vectors {
namespace {
constexpr size_t kSamplesPerList = 40;
constexpr int kTrainingRounds = 6;
constexpr size_t kCentroidValuesMax = size_t{4} << 20;

/// The mean of the sample, then of each list. An empty list starts anew at a random vector.
std::vector<float> means_of(std::span<const EntryRef> sample, std::span<const uint16_t> assigned,
                            size_t lists, size_t dimensions, Prng* prng) {
  std::vector<double> sums((lists + 1) * dimensions);
  std::vector<double> counts(lists + 1);
  const auto count_in = [&](size_t row, const Entry& entry) {
    for (size_t d = 0; d < dimensions; ++d) sums[row * dimensions + d] += entry.vector[d];
    ++counts[row];
  };
  for (const EntryRef& entry : sample) count_in(0, *entry);
  for (size_t i = 0; i < assigned.size(); ++i) count_in(assigned[i] + 1U, *sample[i]);
  for (size_t row = 1; row <= lists; ++row) {
    if (counts[row] == 0) count_in(row, *sample[prng->below(sample.size())]);
  }
  std::vector<float> means(sums.size());
  for (size_t i = 0; i < sums.size(); ++i) {
    means[i] = static_cast<float>(sums[i] / counts[i / dimensions]);
  }
  return means;
}
}  // namespace

Centroids::Centroids(size_t dimensions, std::vector<float> points)
    : dimensions_(dimensions),
      points_(std::move(points)),
      directions_(points_.size() - dimensions),
      offsets_(directions_.size() / dimensions) {
  for (size_t list = 0; list < lists(); ++list) {
    float* to = &directions_[list * dimensions];
    for (size_t d = 0; d < dimensions; ++d) to[d] = centroid(list)[d] - points_[d];
    const float length = std::sqrt(dot(to, to, dimensions));
    for (size_t d = 0; d < dimensions; ++d) to[d] = length > 1e-12F ? to[d] / length : 0;
    offsets_[list] = dot(to, points_.data(), dimensions);
  }
}

std::optional<Centroids> Centroids::train(size_t dimensions, std::span<const EntryRef> entries,
                                          const std::function<bool()>& cancelled) {
  const size_t lists = std::min({static_cast<size_t>(1.5 * std::sqrt(entries.size())), kListsMax,
                                 kCentroidValuesMax / dimensions});
  Prng prng(entries.size());
  std::vector<EntryRef> sample(lists * kSamplesPerList);
  for (EntryRef& entry : sample) entry = entries[prng.below(entries.size())];
  Centroids centroids(dimensions, means_of(sample, {}, lists, dimensions, &prng));
  for (int round = 0; round < kTrainingRounds; ++round) {
    std::vector<uint16_t> assigned;
    for (size_t at = 0; at < sample.size(); at += lists) {
      if (cancelled()) return std::nullopt;
      const std::vector<uint16_t> part = centroids.assign(std::span(sample).subspan(at, lists));
      assigned.insert(assigned.end(), part.begin(), part.end());
    }
    centroids = Centroids(dimensions, means_of(sample, assigned, lists, dimensions, &prng));
  }
  return centroids;
}

std::vector<uint16_t> Centroids::assign(std::span<const EntryRef> entries) const {
  constexpr size_t kTile = 16;  // vectors that stay in the cache while the directions pass
  const VectorMath& math = vector_math();
  std::vector<uint16_t> assigned(entries.size());
  AlignedVector<float> copies(kTile * dimensions_);
  for (size_t first = 0; first < entries.size(); first += kTile) {
    const size_t count = std::min(kTile, entries.size() - first);
    std::array<const float*, kTile> tile{};
    for (size_t i = 0; i < kTile; ++i) {
      float* copy = &copies[i * dimensions_];
      if (i < count) std::copy_n(entries[first + i]->vector.get(), dimensions_, copy);
      tile[i] = copy;
    }
    std::array<float, kTile> best{};
    std::array<float, kTile> dots{};
    for (size_t list = 0; list < lists(); ++list) {
      for (size_t i = 0; i < count; i += 4) {
        math.dot4(direction(list), &tile[i], dimensions_, &dots[i]);
      }
      for (size_t i = 0; i < count; ++i) {
        const float score = dots[i] - offsets_[list];
        if (list > 0 && score <= best[i]) continue;
        best[i] = score;
        assigned[first + i] = static_cast<uint16_t>(list);
      }
    }
  }
  return assigned;
}

std::vector<float> Centroids::scores(const float* vector) const {
  const AlignedVector<float> copy(vector, vector + dimensions_);
  std::vector<float> scores(lists());
  for (size_t list = 0; list < lists(); ++list) {
    scores[list] = dot(copy.data(), direction(list), dimensions_) - offsets_[list];
  }
  return scores;
}

float Centroids::slope(size_t a, size_t b) const {
  return std::sqrt(std::max(0.0F, 2 - 2 * dot(direction(a), direction(b), dimensions_)));
}
}  // namespace terrace::vectors
