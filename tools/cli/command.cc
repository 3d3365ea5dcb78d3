#include "tools/cli/command.h"

#include <csignal>
#include <cstdio>
#include <exception>

#include "base/system/log.h"
#include "base/text/printable.h"
#include "base/version.h"
#include "proto/library_logs.h"
#include "tools/cli/connection.h"
#include "tools/cli/global_options.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
int parse_and_run(int argc, char** argv, const Environment& environment, const char* title,
                  std::initializer_list<AddCommand> commands) {
  const CommandLine line(title, std::string("terrace ") + kVersion);
  const Command program = line.program();
  program.require_command();
  program.footer(
      "Run `terrace COMMAND --help` for options and examples.\n"
      "An option wins over the environment variable in its brackets.\n"
      "Exit codes: 0 done, 1 the answer is no or a check failed, 2 wrong usage or it could "
      "not run");
  Invocation invocation;
  invocation.environment = environment;
  GlobalOptions options(program, &invocation.globals);
  for (const AddCommand add : commands) add(program, &invocation);
  const auto outcome = line.parse(argc, argv);
  if (outcome == CommandLine::Outcome::answered) return kExitOk;
  if (outcome == CommandLine::Outcome::wrong) return kExitError;
  const Status complete = options.complete(environment);
  if (!complete.ok()) return report_failure(invocation.globals, line.chosen(), complete);
  return invocation.run ? invocation.run(invocation.globals) : kExitError;
}
}  // namespace

int run_command_line(int argc, char** argv, const Environment& environment, const char* title,
                     std::initializer_list<AddCommand> commands) {
  std::signal(SIGPIPE, SIG_IGN);
  silence_library_logs();  // the commands report the same in plain words
  const Status logging = set_up_logging("terrace", "warn");
  if (!logging.ok()) std::fprintf(stderr, "terrace: %s\n", logging.to_string().c_str());
  try {
    return parse_and_run(argc, argv, environment, title, commands);
  } catch (const std::exception& problem) {
    std::fprintf(stderr, "terrace: %s\n", printable_lines(problem.what()).c_str());
  }
  return kExitError;
}

int report_failure(const Globals& globals, const std::string& command, const Status& failure) {
  const Status status = name_wrong_server(globals, failure);
  if (globals.json) {
    print_json({{"command", command}, {"ok", false}, {"error", json_of(status)}});
  } else {
    std::fprintf(stderr, "terrace %s: %s\n", command.c_str(),
                 printable_lines(status.to_string()).c_str());
  }
  return exit_code_of(status);
}

int exit_code_of(const Status& failure) {
  switch (failure.code()) {
    case StatusCode::kNotFound:
    case StatusCode::kAlreadyExists:
    case StatusCode::kDataLoss:
    case StatusCode::kAborted:
      return kExitNo;
    default:
      return kExitError;
  }
}

std::string examples(const std::string& lines) {
  return "Examples:\n" + lines +
         "\nExit codes: 0 done, 1 the answer is no or a check failed, 2 wrong usage or it could "
         "not run\n";
}
}  // namespace terrace
