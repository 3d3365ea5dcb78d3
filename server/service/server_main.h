// What main() of the server programs has in common.
#pragma once
#include <atomic>
#include <csignal>
#include <cstdio>
#include <string>
#include <vector>

#include "base/system/log.h"
#include "base/text/printable.h"
#include "base/version.h"
#include "server/service/environment_options.h"

namespace terrace {

/// While it lives, SIGINT and SIGTERM call `server`->stop(). Afterwards they do nothing.
template <class Server>
class StopOnSignal {
 public:
  explicit StopOnSignal(Server* server) {
    running = server;
    struct sigaction action {};
    action.sa_handler = [](int) {
      if (Server* const now = running) now->stop();
    };
    for (const int number : {SIGINT, SIGTERM}) ::sigaction(number, &action, nullptr);
  }
  ~StopOnSignal() { running = nullptr; }

 private:
  static inline std::atomic<Server*> running{nullptr};
};

/// Answers --version and --help, or reads the configuration, sets up the log and calls `serve`.
/// Flags override the variables that begin with `prefix`, which override the file. Returns the exit
/// code: 2 for kInvalidArgument, 1 for other errors.
template <class Config>
int server_main(const char* name, const char* prefix, int argc, char** argv, char** environment,
                StatusOr<Config> (*parse)(int, const char* const*, std::string* help),
                Status (*serve)(Config, char** environment)) {
  const std::vector<std::string> variables = flags_from_environment(environment, prefix);
  std::vector<const char*> arguments(argv, argv + argc);
  for (const std::string& flag : variables)
    arguments.insert(arguments.end() - argc + 1, flag.c_str());
  const bool version = argc == 2 && std::string(argv[1]) == "--version";
  std::string answer = version ? std::string(name) + " " + kVersion + "\n" : "";
  StatusOr<Config> config =
      version ? Config() : parse(static_cast<int>(arguments.size()), arguments.data(), &answer);
  if (!answer.empty()) return std::fputs(answer.c_str(), stdout) < 0 ? 1 : 0;
  Status status = config.ok() ? set_up_logging(name, config->log_level) : config.status();
  std::string origin;  // variables are easily overlooked
  if (status.ok()) {
    std::fprintf(stderr, "# effective configuration\n%s", to_toml(*config).c_str());
    status = serve(*std::move(config), environment);
  } else if (!variables.empty()) {
    origin = std::string("; ") + prefix + "* variables set";
    for (const std::string& flag : variables) origin += " " + flag.substr(0, flag.find('='));
  }
  if (status.ok()) return 0;
  std::fprintf(stderr, "%s: %s\n", name, printable_lines(status.to_string() + origin).c_str());
  return status.code() == StatusCode::kInvalidArgument ? 2 : 1;
}
}  // namespace terrace
