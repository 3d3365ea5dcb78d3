// The subcommands of `terrace cluster`. Each function adds one to `cluster`.
#pragma once
#include "tools/cli/command.h"

namespace terrace {
void add_cluster_init(Command cluster, Invocation* invocation);
void add_cluster_status(Command cluster, Invocation* invocation);
void add_cluster_drain(Command cluster, Invocation* invocation);
void add_cluster_remove(Command cluster, Invocation* invocation);
void add_cluster_tenant(Command cluster, Invocation* invocation);
void add_cluster_token(Command cluster, Invocation* invocation);
}  // namespace terrace
