// The program `terrace`: the administrator's commands. For demos, benchmarks and simulations it
// starts `terrace-evaluation`.
#include <unistd.h>

#include <array>
#include <cerrno>
#include <cstdio>
#include <string_view>

#include "tools/cli/child_process.h"
#include "tools/cli/commands.h"

namespace terrace {
namespace {
constexpr const char* kEvaluationProgram = "terrace-evaluation";

struct EvaluationCommand {
  const char* name;
  const char* help;
};
constexpr auto kEvaluationCommands = std::to_array<EvaluationCommand>(
    {{"demo", "Start a node, and let a small engine answer questions with KV from it"},
     {"bench", "Measure a node beside this machine's own ceilings"},
     {"replay", "Replay a trace against a node, and compare every byte"},
     {"sim", "Simulate eviction policies on a trace"},
     {"advise",
      "Find the cheapest sizes of DRAM and NVMe, and the number of engines, for a trace"}});

/// Only for the help text. main() starts the other program before the parse.
void list_evaluation_commands(Command app, Invocation* /*invocation*/) {
  for (const EvaluationCommand& command : kEvaluationCommands) {
    app.add_command(command.name, command.help);
  }
  app.group_new_commands("Subcommands that measure");
}

void add_object_commands(Command app, Invocation* invocation) {
  for (const AddCommand add :
       {add_put, add_get, add_ls, add_stat, add_explain, add_pin, add_unpin, add_move}) {
    add(app, invocation);
  }
  app.group_new_commands("Subcommands for objects");
  for (const AddCommand add : {add_rm, add_clear, add_purge}) add(app, invocation);
  app.group_new_commands("Subcommands that erase");
}

void add_node_commands(Command app, Invocation* invocation) {
  for (const AddCommand add :
       {add_cluster, add_node, add_tier, add_controller, add_doctor, add_fsck}) {
    add(app, invocation);
  }
  app.group_new_commands("Subcommands for nodes and clusters");
}

void add_watch_commands(Command app, Invocation* invocation) {
  for (const AddCommand add : {add_top, add_events, add_locate, add_trace}) add(app, invocation);
  app.group_new_commands("Subcommands that watch");
}

/// The first argument that is neither a global option nor its value; empty if there is none.
std::string_view command_named(int argc, char** argv) {
  for (int i = 1; i < argc; ++i) {
    const std::string_view word = argv[i];
    if (!word.starts_with('-')) return word;
    const bool is_flag =
        word == "--json" || word == "--help" || word == "--version" || word == "--";
    if (word.starts_with("--") && !is_flag && word.find('=') == std::string_view::npos) ++i;
  }
  return {};
}

/// Replaces this process, so that signals and the exit code need no forwarding. argv[0] stays,
/// because help texts name it. Returns only if the program cannot be started.
int become_evaluation_program(const char* command, char** argv) {
  const StatusOr<std::string> beside = find_beside(kEvaluationProgram);
  ::execvp(beside.ok() ? beside->c_str() : kEvaluationProgram, argv);
  const int problem = errno;
  Globals globals;
  for (char** word = argv; *word != nullptr; ++word) {
    if (std::string_view(*word) == "--json") globals.json = true;
  }
  const std::string why =
      problem == ENOENT ? "is neither in the directory of terrace nor in PATH; install or build it"
                        : "does not start: " + errno_status(problem, "exec").message();
  return report_failure(
      globals, command,
      error(StatusCode::kUnavailable, std::string("this command needs the program ") +
                                          kEvaluationProgram + ", which " + why));
}

int run_terrace(int argc, char** argv, char** environment) {
  static std::string help = "--help";  // for `terrace help COMMAND`
  if (argc > 1 && std::string_view(argv[1]) == "help") argv[1] = help.data();
  const std::string_view named = command_named(argc, argv);
  for (const EvaluationCommand& command : kEvaluationCommands) {
    if (named == command.name) return become_evaluation_program(command.name, argv);
  }
  return run_command_line(
      argc, argv, {.variables = environment},
      "terrace - administers and measures the nodes that store the KV cache of language models",
      {add_object_commands, add_node_commands, add_watch_commands, add_try,
       list_evaluation_commands});
}
}  // namespace
}  // namespace terrace

int main(int argc, char** argv, char** environment) {
  return terrace::run_terrace(argc, argv, environment);
}
