// The program terrace-controller.
#include "server/controller/controller.h"
#include "server/service/serve_calls.h"

int main(int argc, char** argv, char** environment) {
  std::signal(SIGPIPE, SIG_IGN);  // the reader of the log may end before the controller
  return terrace::server_main("terrace-controller", "TERRACE_CONTROLLER_", argc, argv, environment,
                              terrace::parse_controller_options,
                              terrace::serve_calls<terrace::Controller, terrace::ControllerConfig>);
}
