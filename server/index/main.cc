// The program terrace-index.
#include "server/index/index_server.h"
#include "server/service/serve_calls.h"

int main(int argc, char** argv, char** environment) {
  std::signal(SIGPIPE, SIG_IGN);  // the reader of the log may end before the service
  return terrace::server_main("terrace-index", "TERRACE_INDEX_", argc, argv, environment,
                              terrace::parse_index_options,
                              terrace::serve_calls<terrace::IndexServer, terrace::IndexConfig>);
}
