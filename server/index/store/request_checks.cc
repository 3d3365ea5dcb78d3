#include "server/index/store/request_checks.h"

#include <cmath>
#include <cstring>
#include <span>
#include <string>

#include "proto/index_limits.h"

namespace terrace::vectors {
namespace {
constexpr size_t kIndexNamespaceBytesMax = 256;

Status refused(std::string why) {
  return error(StatusCode::kInvalidArgument, std::move(why));
}

Status check_bytes(const char* what, size_t bytes, size_t bytes_max, const char* cure) {
  if (bytes <= bytes_max) return ok_status();
  return refused(std::string(what) + " has " + std::to_string(bytes) + " bytes, and the limit is " +
                 std::to_string(bytes_max) + ": " + cure);
}

Status check_dimension_count(size_t dimensions) {
  if (dimensions >= 1 && dimensions <= kIndexDimensionsMax) return ok_status();
  return refused("a vector has " + std::to_string(dimensions) + " dimensions: give 1 to " +
                 std::to_string(kIndexDimensionsMax));
}

Status check_entry(const proto::IndexEntry& entry) {
  TERRACE_RETURN_IF_ERROR(check_bytes("the key of an entry", entry.key().size(), kIndexKeyBytesMax,
                                      "use a hash of it"));
  TERRACE_RETURN_IF_ERROR(check_bytes("the data of an entry", entry.data().size(),
                                      kIndexDataBytesMax, "store it as an object under the key"));
  if (std::isfinite(entry.worth()) && entry.worth() >= 0) return ok_status();
  return refused("the worth of entry " + std::to_string(entry.id()) + " is " +
                 std::to_string(entry.worth()) + ": give a finite number that is not negative");
}

StatusOr<std::vector<float>> unit_vectors(const std::string& bytes, size_t dimensions) {
  std::vector<float> values(bytes.size() / sizeof(float));
  if (!values.empty()) std::memcpy(values.data(), bytes.data(), bytes.size());
  for (size_t number = 0; number < values.size() / dimensions; ++number) {
    const std::span<float> vector(&values[number * dimensions], dimensions);
    double square = 0;  // holds the square of every float
    for (const double value : vector) square += value * value;
    if (!std::isfinite(square) || square == 0) {
      return refused("vector " + std::to_string(number) +
                     (square == 0 ? " is all zero, so it has no direction"
                                  : " has a value that is NaN or infinite") +
                     ": check the embedding model and its input");
    }
    const double scale = 1 / std::sqrt(square);
    for (float& value : vector) value = static_cast<float>(value * scale);
  }
  return values;
}
}  // namespace

Status check_scope(const proto::IndexScope& scope) {
  TERRACE_RETURN_IF_ERROR(check_bytes("the namespace of the scope", scope.owner().size(),
                                      kIndexNamespaceBytesMax,
                                      "give the name that it has on the nodes"));
  return check_bytes("the name of the scope", scope.name().size(), kIndexScopeBytesMax,
                     "use a hash of it");
}

StatusOr<std::vector<float>> check_request(const proto::IndexAddRequest& request) {
  TERRACE_RETURN_IF_ERROR(check_scope(request.scope()));
  TERRACE_RETURN_IF_ERROR(check_bytes("the request", request.ByteSizeLong(), kIndexRequestBytesMax,
                                      "add fewer entries at once"));
  if (request.entries().empty() && request.vectors().empty()) return std::vector<float>();
  TERRACE_RETURN_IF_ERROR(check_dimension_count(request.dimensions()));
  const auto entries = static_cast<size_t>(request.entries_size());
  const size_t bytes = entries * request.dimensions() * sizeof(float);
  if (request.vectors().size() != bytes) {
    return refused("the vectors have " + std::to_string(request.vectors().size()) + " bytes, but " +
                   std::to_string(entries) + " entries of " + std::to_string(request.dimensions()) +
                   " dimensions need " + std::to_string(bytes) + ": give float32 values");
  }
  for (const proto::IndexEntry& entry : request.entries()) {
    TERRACE_RETURN_IF_ERROR(check_entry(entry));
  }
  return unit_vectors(request.vectors(), request.dimensions());
}

StatusOr<std::vector<float>> check_request(const proto::IndexSearchRequest& request) {
  TERRACE_RETURN_IF_ERROR(check_scope(request.scope()));
  if (request.count() < 1 || request.count() > kIndexNeighborsMax) {
    return refused("the count of neighbors is " + std::to_string(request.count()) + ": give 1 to " +
                   std::to_string(kIndexNeighborsMax));
  }
  const size_t bytes = request.vector().size();
  if (bytes % sizeof(float) != 0) {
    return refused("the vector has " + std::to_string(bytes) +
                   " bytes, which is no multiple of 4: give float32 values");
  }
  TERRACE_RETURN_IF_ERROR(check_dimension_count(bytes / sizeof(float)));
  return unit_vectors(request.vector(), bytes / sizeof(float));
}

Status check_request(const proto::IndexUpdateRequest& request) {
  TERRACE_RETURN_IF_ERROR(check_scope(request.scope()));
  TERRACE_RETURN_IF_ERROR(check_bytes("the note of the entry", request.entry_note().size(),
                                      kIndexNoteBytesMax, "shorten it"));
  return check_bytes("the note of the scope", request.scope_note().size(), kIndexNoteBytesMax,
                     "shorten it");
}

Status check_request(const proto::IndexRemoveRequest& request) {
  TERRACE_RETURN_IF_ERROR(check_scope(request.scope()));
  return check_bytes("the request", request.ByteSizeLong(), kIndexRequestBytesMax,
                     "remove fewer ids at once");
}
}  // namespace terrace::vectors
