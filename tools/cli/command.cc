#include "tools/cli/command.h"

#include <grpc/support/log.h>

#include <csignal>
#include <cstdio>
#include <exception>

#include "base/system/log.h"
#include "base/text/printable.h"
#include "base/version.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
/// Returns the option --node.
Option add_globals(const Command& program, Globals* globals) {
  const Option node = program
                          .add_option("--node", &globals->node,
                                      "The control ports of the nodes, HOST:PORT,HOST:PORT,...")
                          .show_default();
  program.add_option("--tenant", &globals->tenant, "Whose namespaces").show_default();
  program.add_option("--client-name", &globals->client_name,
                     "Name in the node's metrics instead of this host's address");
  program.add_option("--token-file", &globals->token_file, "File that holds the tenant's token");
  program.add_option("--tls-ca", &globals->tls_ca,
                     "Use TLS; file with the CA that signed the nodes' certificates");
  program.add_option("--tls-certificate", &globals->tls_certificate,
                     "File with a client certificate, for nodes that ask for one");
  program.add_option("--tls-key", &globals->tls_key, "File with its key");
  program.add_option("--tls-name", &globals->tls_name,
                     "Name in the nodes' certificates, if it is not that of --node");
  program.add_choice("--transport", &globals->data_path,
                     {{"auto", DataPath::automatic},
                      {"tcp", DataPath::tcp},
                      {"shm", DataPath::shm},
                      {"rdma", DataPath::rdma}},
                     "How bytes travel (default auto)");
  program.add_flag("--json", &globals->json, "Print one JSON object instead of text");
  program
      .add_duration("--timeout-ms", &globals->timeout_ms, "How long an operation may take",
                    milliseconds(1))
      .range(int64_t{1}, int64_t{3'600'000})
      .show_default();
  return node;
}

int parse_and_run(int argc, char** argv, const char* title,
                  std::initializer_list<AddCommand> commands) {
  const CommandLine line(title, std::string("terrace ") + kVersion);
  const Command program = line.program();
  program.require_command();
  program.footer(
      "Run `terrace COMMAND --help` for options and examples.\n"
      "Exit codes: 0 done, 1 the answer is no or a check failed, 2 wrong usage or it could "
      "not run");
  Invocation invocation;
  const Option node = add_globals(program, &invocation.globals);
  for (const AddCommand add : commands) add(program, &invocation);
  const auto outcome = line.parse(argc, argv);
  if (outcome == CommandLine::Outcome::answered) return kExitOk;
  if (outcome == CommandLine::Outcome::wrong) return kExitError;
  invocation.globals.node_given = node.given();
  return invocation.run ? invocation.run(invocation.globals) : kExitError;
}
}  // namespace

int run_command_line(int argc, char** argv, const char* title,
                     std::initializer_list<AddCommand> commands) {
  std::signal(SIGPIPE, SIG_IGN);
  gpr_set_log_function([](gpr_log_func_args*) {});  // the commands report the same in plain words
  const Status logging = set_up_logging("terrace", "warn");
  if (!logging.ok()) std::fprintf(stderr, "terrace: %s\n", logging.to_string().c_str());
  try {
    return parse_and_run(argc, argv, title, commands);
  } catch (const std::exception& problem) {
    std::fprintf(stderr, "terrace: %s\n", printable_lines(problem.what()).c_str());
  }
  return kExitError;
}

int report_failure(const Globals& globals, const std::string& command, const Status& status) {
  if (globals.json) {
    print_json({{"command", command}, {"ok", false}, {"error", json_of(status)}});
  } else {
    std::fprintf(stderr, "terrace %s: %s\n", command.c_str(),
                 printable_lines(status.to_string()).c_str());
  }
  switch (status.code()) {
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
