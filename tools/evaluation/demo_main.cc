// The program `terrace-demo`: only the command `terrace demo`, so that tools/demo need not build
// the other commands. No package installs it.
#include "tools/evaluation/commands.h"

int main(int argc, char** argv, char** environment) {
  return terrace::run_command_line(argc, argv,
                                   {.variables = environment, .only_with_node_option = true},
                                   "terrace-demo - the demos of Terrace", {terrace::add_demo});
}
