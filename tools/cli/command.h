// The interface of the commands of `terrace` and `terrace-evaluation`. Each command has its own
// file, and a program's main.cc lists them. Single-threaded.
#pragma once
#include <chrono>
#include <cstdint>
#include <functional>
#include <initializer_list>
#include <string>

#include "base/status.h"
#include "client/terrace.h"
#include "tools/cli/options.h"

namespace terrace {

/// Exit codes of every command.
inline constexpr int kExitOk = 0;
inline constexpr int kExitNo = 1;     // the answer is "no", or a check failed
inline constexpr int kExitError = 2;  // wrong usage, or the command could not run

/// On which nodes a command acts if a node of --node is a member of a cluster.
enum class Scope : uint8_t {
  usual,    // the command decides
  named,    // those of --node
  cluster,  // all members
};

/// The options that all commands have. They may be before or after the command's name.
struct Globals {
  std::string node = "127.0.0.1:7410";
  bool node_given = false;  // by the option or its variable
  Scope scope = Scope::usual;
  std::string tenant = "default";
  /// Empty: none. A token file that cannot be read fails only the commands that call a node.
  StatusOr<std::string> token = std::string();
  std::string client_name;                       // ClientConfig::name
  std::string tls_ca, tls_certificate, tls_key;  // files
  std::string tls_name;
  std::string rdma_devices, transport_options;
  DataPath data_path = DataPath::automatic;
  bool json = false;
  int64_t timeout_ms = 10'000;
  std::string client_cpus;  // ClientConfig::cpus and poll_for; set by benchmarks
  std::chrono::microseconds client_poll_for{0};
  uint32_t client_io_threads = 0;
};

/// The environment variables, which stand in for global options.
struct Environment {
  char** variables = nullptr;  // as main() gets them
  /// For commands that start a node of their own, to which the user's token and CA do not apply.
  bool only_with_node_option = false;
};
/// Empty: it is not set.
std::string variable_of(const Environment& environment, const std::string& name);

/// The result of parsing. The chosen command sets `run`, and run_command_line() calls it.
struct Invocation {
  Globals globals;
  Environment environment;
  std::function<int(const Globals&)> run;
};

/// Adds one command with its options, help and examples to `app`. If the command is chosen, it sets
/// invocation->run. `invocation` exists until the command has run.
using AddCommand = void (*)(Command app, Invocation* invocation);
/// Parses the command line, runs the chosen command and returns its exit code. `title` is the first
/// line of the help text, which lists `commands` in their order.
int run_command_line(int argc, char** argv, const Environment& environment, const char* title,
                     std::initializer_list<AddCommand> commands);

/// kExitNo for kNotFound, kAlreadyExists, kDataLoss and kAborted, else kExitError.
int exit_code_of(const Status& failure);
/// Prints the error of a command on stderr, or with --json as an object on stdout. Returns its exit
/// code.
int report_failure(const Globals& globals, const std::string& command, const Status& failure);
/// The help text below a command's options: `lines` as examples, and the exit codes.
std::string examples(const std::string& lines);
}  // namespace terrace
