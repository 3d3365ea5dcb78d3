// The program `terrace-evaluation`: demos, benchmarks, replay and simulation. `terrace` starts it
// for these commands, so each of them is also in the table of tools/cli/main.cc.
#include "tools/evaluation/commands.h"

int main(int argc, char** argv, char** environment) {
  return terrace::run_command_line(
      argc, argv, {.variables = environment, .only_with_node_option = true},
      "terrace-evaluation - demos, benchmarks and simulations of Terrace",
      {terrace::add_demo, terrace::add_bench, terrace::add_replay, terrace::add_sim,
       terrace::add_advise});
}
