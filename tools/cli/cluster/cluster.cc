// `terrace cluster`: sets up a cluster and looks after its members.
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/commands.h"

namespace terrace {

void add_cluster(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("cluster", "Set up a cluster and its tenants; check, drain and remove nodes");
  command.require_command();
  command.footer(
      examples("  terrace cluster init cache-1 cache-2 cache-3\n"
               "  terrace cluster status\n"));
  for (const AddCommand add : {add_cluster_init, add_cluster_status, add_cluster_drain,
                               add_cluster_remove, add_cluster_tenant, add_cluster_token}) {
    add(command, invocation);
  }
}
}  // namespace terrace
