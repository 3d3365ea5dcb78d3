// The program terraced.
#include <malloc.h>

#include "server/node/node.h"
#include "server/node/session_limits.h"
#include "server/node/warm_restart/keeper_process.h"
#include "server/service/server_main.h"

namespace terrace {
namespace {

/// A request for hundreds of objects takes a few MiB for milliseconds. By default the allocator
/// returns them to the system after each one, and the next request waits for the pages again.
void keep_freed_memory() {
  constexpr int kTrimBytes = 64 << 20;
  constexpr int kMapBytes = 4 << 20;  // else setting the other option lowers it
  (void)::mallopt(M_TRIM_THRESHOLD, kTrimBytes);
  (void)::mallopt(M_MMAP_THRESHOLD, kMapBytes);
  (void)::mallopt(M_MXFAST, 0);  // else each large allocation first merges all small free blocks
}

Status serve_as_node(NodeConfig config, char** environment) {
  config.systemd = read_systemd_environment(environment);
  config.store.shared_s3.environment = s3_environment(environment);
  config.store.shared_s3.lenders = s3_lenders(environment);
  for (const std::string& warning : config.warnings()) {
    log_warning("event=config_without_effect reason=\"{}\"", warning);
  }
  keep_freed_memory();
  raise_descriptor_limit();  // one per slab, and two during warm recovery
  warn_of_few_open_files(config);
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<Node> node, Node::start(config));
  const StopOnSignal signals(node.get());
  // Programs that start a node wait for this line. It contains the ports.
  std::printf("{\"event\":\"ready\",\"control_port\":%u,\"data_port\":%u,\"metrics_port\":%u}\n",
              node->control_port(), node->data_port(), node->metrics_port());
  std::fflush(stdout);
  node->run();
  return ok_status();
}
}  // namespace
}  // namespace terrace

int main(int argc, char** argv, char** environment) {
  std::signal(SIGPIPE, SIG_IGN);  // the reader of the log may end before the node
  // The node starts the keeper process itself; see docs/operate/restart.md, "Warm recovery".
  if (argc > 1 && std::string(argv[1]) == "--keeper") {
    return terrace::run_keeper_program(argc - 2, argv + 2);
  }
  return terrace::server_main("terraced", "TERRACED_", argc, argv, environment,
                              terrace::parse_command_line, terrace::serve_as_node);
}
