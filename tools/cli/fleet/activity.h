// What nodes did between two of their status replies, as text and as JSON. Pure.
#pragma once
#include <map>
#include <string>

#include "base/status.h"
#include "proto/control.pb.h"
#include "tools/cli/json.h"

namespace terrace {

/// By endpoint. The replies have NodeStatusReply::activity, unless the node is of an older release.
using StatusSample = std::map<std::string, StatusOr<proto::NodeStatusReply>>;

struct ActivityReport {
  std::string text;
  Json json;
};
/// A node that is not in `before`, or has restarted since, has no rates. A table of nodes that
/// is wider than `columns` becomes two; 0: no limit.
ActivityReport activity_between(const StatusSample& before, const StatusSample& after,
                                size_t columns = 0);
}  // namespace terrace
