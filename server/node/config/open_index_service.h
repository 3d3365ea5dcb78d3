// Opens the index service inside a node with --dev.
#pragma once
#include <memory>

#include "server/index/index_service.h"
#include "server/node/config/config.h"

namespace terrace {

/// Null: the node has none, because it is no --dev node or names another service. Also null, with a
/// warning, if the service cannot start: the node then serves objects alone. The pointers outlive
/// the service.
std::unique_ptr<IndexService> open_index_service(const NodeConfig& config,
                                                 const ServerCredentials* credentials,
                                                 const Clock* clock);
}  // namespace terrace
