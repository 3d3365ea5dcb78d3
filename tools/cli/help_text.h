// The text of --help. CLI11's own layout differs between its releases, and the reference of the
// commands and the manual pages are made from this text.
#pragma once
#include <string>

namespace CLI {
class App;
}

namespace terrace {

/// The description, usage, arguments, options, subcommands and footer of `command`. `name` is the
/// program's name with the words that lead to the command. It omits the options of outer commands.
std::string help_text(const CLI::App& command, const std::string& name);
}  // namespace terrace
