// The command line of a server program: flags, --config FILE, --help.
#pragma once
#include <functional>
#include <string>
#include <vector>

#include "server/service/option.h"

namespace terrace {

/// What --help prints around the list of options.
struct ProgramHelp {
  std::string name;      // "terraced"
  std::string about;     // "a Terrace storage node"
  std::string examples;  // whole lines, each indented by two
};
std::string usage_of(const ProgramHelp& program, const std::vector<Option>& options);

/// Sets the options that the flags name. Flags override the files that --config names, which
/// `apply_file` reads first. `help`: --help was given, and nothing else counts. kInvalidArgument
/// names the flag and the allowed values. Errors of `apply_file`.
Status read_command_line(int argc, const char* const* argv, const std::vector<Option>& options,
                         const std::function<Status(const std::string& path)>& apply_file,
                         bool* help);

/// Reads and validates the configuration of a program. If `help` is not empty afterwards, the
/// caller prints it and exits. Errors as read_command_line() and Config::validate().
template <class Config>
StatusOr<Config> parse_options(int argc, const char* const* argv, const ProgramHelp& program,
                               std::vector<Option> (*options_of)(Config*),
                               Status (*apply_file)(const std::string&, Config*),
                               std::string* help) {
  Config config;
  const std::vector<Option> options = options_of(&config);
  const auto read_file = [&](const std::string& path) {
    config.config_files.push_back(path);
    return apply_file(path, &config);
  };
  bool help_wanted = false;
  TERRACE_RETURN_IF_ERROR(read_command_line(argc, argv, options, read_file, &help_wanted));
  if (help_wanted) *help = usage_of(program, options);
  if (!help_wanted) TERRACE_RETURN_IF_ERROR(config.validate());
  return config;
}
}  // namespace terrace
