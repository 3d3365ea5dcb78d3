// Combines what a lookup found with what the client has measured.
#pragma once
#include "client/submit/client_tables.h"

namespace terrace {

/// As Client::estimate().
StatusOr<Estimate> estimate_load(const ClientTables& tables, NamespaceId ns,
                                 std::span<const ChunkKey> keys, std::span<const KeyInfo> found,
                                 const EstimateOptions& options);
}  // namespace terrace
