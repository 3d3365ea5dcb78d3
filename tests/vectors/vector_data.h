// Seeded vectors and queries of several shapes, and their true nearest neighbors.
#pragma once
#include <algorithm>
#include <cmath>
#include <cstdint>
#include <span>
#include <vector>

#include "base/system/prng.h"
#include "server/index/store/vector_math.h"

namespace terrace::vectors {

enum class Shape : uint8_t {
  embeddings,  // a shared mean, topics of unequal sizes, and variance that falls by dimension
  clusters,    // of about 1000 vectors, with even noise in all dimensions
  offset,      // the same, tighter, far from the origin, and added cluster by cluster
  latent,      // no clusters, but nearly all variance in 20 dimensions
  uniform,     // no structure at all
};

/// Rows of length 1.
struct Rows {
  size_t dimensions = 0;
  std::vector<float> values;

  size_t size() const { return values.size() / dimensions; }
  std::span<const float> operator[](size_t row) const {
    return {&values[row * dimensions], dimensions};
  }
  void append(std::span<const float> row) {
    const float scale = 1 / std::sqrt(dot(row.data(), row.data(), dimensions));
    for (const float value : row) values.push_back(value * scale);
  }
};

struct VectorData {
  Rows stored;
  Rows queries;
};

/// Adds noise of about this length. `falling`: the variance of dimension d goes as 1 / (d + 4).
inline void add_noise(std::span<float> row, float length, bool falling, Prng* prng) {
  const auto size = static_cast<float>(row.size());
  const float scale = length / std::sqrt(falling ? std::log(1 + size / 3.5F) : size) / 37837;
  for (size_t d = 0; d < row.size(); ++d) {
    const uint64_t bits = prng->next();  // the sum of four even values is about normal
    const uint64_t sum =
        (bits & 65535) + (bits >> 16 & 65535) + (bits >> 32 & 65535) + (bits >> 48);
    const float value = (static_cast<float>(sum) - 131070) * scale;
    row[d] += falling ? value / std::sqrt(static_cast<float>(d + 4)) : value;
  }
}

/// Every second query is a stored vector with noise, at a cosine of 0.9. The others are new vectors
/// of the same shape, but not for `uniform`: there nothing is near to a new vector.
inline VectorData make_vectors(Shape shape, size_t count, size_t dimensions, size_t queries) {
  const bool falling = shape == Shape::embeddings;
  const size_t groups = std::max<size_t>(8, count / (falling ? 200 : 1000));
  Prng prng(count + static_cast<uint64_t>(shape));
  std::vector<float> mean(dimensions);
  add_noise(mean, shape == Shape::offset ? 3 : falling ? 0.7F : 0, false, &prng);
  std::vector<std::vector<float>> centers(groups, mean);
  for (auto& center : centers) add_noise(center, shape >= Shape::latent ? 0 : 1, falling, &prng);
  const auto draw = [&](double place, Rows* to) {
    std::vector<float> row = centers[static_cast<size_t>((falling ? place * place : place) *
                                                         static_cast<double>(groups))];
    if (shape == Shape::latent)
      add_noise(std::span(row).first(std::min<size_t>(20, dimensions)), 10, false, &prng);
    add_noise(row, shape == Shape::offset ? 0.4F : 1, falling, &prng);
    to->append(row);
  };
  VectorData data = {{dimensions, {}}, {dimensions, {}}};
  data.stored.values.reserve(count * dimensions);
  for (size_t i = 0; i < count; ++i) {
    const double in_order = static_cast<double>(i) / static_cast<double>(count);
    draw(shape == Shape::offset ? in_order : prng.unit(), &data.stored);
  }
  for (size_t i = 0; i < queries; ++i) {
    if (i % 2 == 0 && shape != Shape::uniform) {
      draw(prng.unit(), &data.queries);
      continue;
    }
    const std::span<const float> near = data.stored[prng.below(count)];
    std::vector<float> row(near.begin(), near.end());
    add_noise(row, 0.48F, falling, &prng);
    data.queries.append(row);
  }
  return data;
}

/// For each query, the highest similarity of a stored vector.
inline std::vector<float> true_similarities(const VectorData& data) {
  constexpr size_t kTile = 256;
  std::vector<float> best(data.queries.size(), -1);
  for (size_t first = 0; first < data.stored.size(); first += kTile) {
    for (size_t query = 0; query < best.size(); ++query) {
      const float* vector = data.queries[query].data();
      for (size_t row = first; row < std::min(first + kTile, data.stored.size()); ++row) {
        best[query] =
            std::max(best[query], dot(vector, data.stored[row].data(), data.stored.dimensions));
      }
    }
  }
  return best;
}

/// Whether `row` is a nearest one. Equal vectors all are.
inline bool is_nearest(const VectorData& data, size_t query, size_t row, float true_similarity) {
  return row < data.stored.size() && dot(data.queries[query].data(), data.stored[row].data(),
                                         data.stored.dimensions) >= true_similarity - 1e-6F;
}
}  // namespace terrace::vectors
