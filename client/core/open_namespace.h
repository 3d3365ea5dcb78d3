// Opens a namespace on all nodes. A node that does not answer delays that by one second if another
// one does.
#pragma once
#include "client/submit/client_loop.h"

namespace terrace {

/// As Client::open_namespace(). Blocks.
StatusOr<NamespaceId> open_on_nodes(ClientTables* tables, const ClientLoop& loop,
                                    NamespaceInfo opened);
}  // namespace terrace
