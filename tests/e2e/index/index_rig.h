// For tests of the index service: the program, and entries whose vectors follow from their ids.
#pragma once
#include <memory>
#include <string>
#include <vector>

#include "client/index.h"
#include "tests/e2e/harness.h"

namespace terrace::e2e {

/// The program terrace-index, started like a node.
class IndexProcess : public NodeProcess {
 public:
  explicit IndexProcess(const std::vector<std::string>& flags = {},
                        const std::function<void()>& prepare = {})
      : NodeProcess({program_path("terrace-index")}, flags, prepare) {}
};

inline constexpr IndexClient::Duration kIndexPatience{30'000};

inline std::vector<float> vector_of_id(uint64_t id, size_t dimensions = 32) {
  Prng random(id);
  std::vector<float> vector(dimensions);
  for (float& value : vector) value = static_cast<float>(random.below(2001)) - 1000.5F;
  return vector;
}

inline std::unique_ptr<IndexClient> index_at(const NodeProcess& service,
                                             const ClientConfig& config = {}) {
  auto index = IndexClient::open(config, service.endpoint());
  TERRACE_CHECK(index.ok());
  return *std::move(index);
}

/// Adds the ids from `first` on in one request. The key of each is its number.
inline Status add_ids(IndexClient* index, const std::string& scope, uint64_t first,
                      uint64_t count = 1, size_t dimensions = 32) {
  std::vector<std::vector<float>> vectors(count);
  std::vector<std::string> keys(count);
  std::vector<VectorEntry> entries(count);
  for (uint64_t i = 0; i < count; ++i) {
    vectors[i] = vector_of_id(first + i, dimensions);
    keys[i] = std::to_string(first + i);
    entries[i] = {.id = first + i, .vector = vectors[i], .key = keys[i]};
  }
  return index->add(scope, entries, kIndexPatience);
}

/// kOk: a search for the vector of the id returns its entry. kNotFound: it returns another or none.
inline StatusCode find_id(IndexClient* index, const std::string& scope, uint64_t id,
                          size_t dimensions = 32) {
  const auto found = index->search(scope, vector_of_id(id, dimensions), 1, kIndexPatience);
  if (!found.ok()) return found.status().code();
  if (found->empty() || found->front().id != id) return StatusCode::kNotFound;
  EXPECT_EQ(found->front().key, std::to_string(id));
  EXPECT_NEAR(found->front().similarity, 1, 1e-2);
  return StatusCode::kOk;
}
}  // namespace terrace::e2e
