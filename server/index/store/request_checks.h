// Checks requests against proto/index_limits.h. Errors are kInvalidArgument. Pure functions.
#pragma once
#include <vector>

#include "base/status.h"
#include "proto/index.pb.h"

namespace terrace::vectors {

Status check_scope(const proto::IndexScope& scope);
/// Returns the vectors, scaled to length 1.
StatusOr<std::vector<float>> check_request(const proto::IndexAddRequest& request);
StatusOr<std::vector<float>> check_request(const proto::IndexSearchRequest& request);
Status check_request(const proto::IndexUpdateRequest& request);
Status check_request(const proto::IndexRemoveRequest& request);
}  // namespace terrace::vectors
