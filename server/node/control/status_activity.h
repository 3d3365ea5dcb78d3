// The totals in a node's status from which `terrace top` computes rates. Loop thread only.
#pragma once
#include <optional>
#include <string>

#include "proto/control.pb.h"
#include "server/node/requests/session.h"

namespace terrace {

/// `only_tenant`: leaves out the rows of the other tenants.
void fill_activity(const NodeContext& context, const std::optional<std::string>& only_tenant,
                   proto::NodeActivity* out);
}  // namespace terrace
