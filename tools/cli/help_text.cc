#include "tools/cli/help_text.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <vector>

namespace terrace {
namespace {

constexpr size_t kDescriptionColumn = 36;
using Options = std::vector<const CLI::Option*>;

/// Newer releases of CLI11 also list the options of the outer commands.
Options own_options(const CLI::App& command) {
  Options options = command.get_options();
  if (const CLI::App* const parent = command.get_parent()) {
    for (const CLI::Option* const outer : parent->get_options()) std::erase(options, outer);
  }
  return options;
}

bool takes_many(const CLI::Option& option) {
  return option.get_expected_max() >= CLI::detail::expected_max_vector_size;
}

/// A term that reaches the column of the descriptions gets a line of its own.
std::string entry(const std::string& term, const std::string& description) {
  const std::string next_line = "\n" + std::string(kDescriptionColumn, ' ');
  std::string text = "  " + term;
  if (text.size() < kDescriptionColumn) {
    text.resize(kDescriptionColumn, ' ');
  } else if (!description.empty()) {
    text += next_line;
  }
  for (const char each : description) text += each == '\n' ? next_line : std::string(1, each);
  return text + "\n";
}

std::string section(const std::string& title, const std::string& entries) {
  return entries.empty() ? "" : "\n" + title + ":\n" + entries;
}

/// The option's names, its value, and those of `options` that it excludes.
std::string term_of(const CLI::Option& option, const Options& options) {
  const bool is_argument = option.get_positional();
  std::string term = option.get_name(/*positional=*/is_argument, /*all_options=*/!is_argument);
  if (option.get_type_size() != 0) {
    if (!option.get_type_name().empty()) term += " " + option.get_type_name();
    if (!option.get_default_str().empty()) term += "=" + option.get_default_str();
    if (takes_many(option)) term += " ...";
    if (option.get_required()) term += " REQUIRED";
  }
  if (!option.get_excludes().empty()) term += " Excludes:";
  for (const CLI::Option* const excluded : options) {
    if (std::ranges::count(option.get_excludes(), excluded) > 0) term += " " + excluded->get_name();
  }
  return term;
}

std::string usage_of(const CLI::App& command, const Options& options, const std::string& name) {
  std::string usage = "Usage: " + name + " [OPTIONS]";
  for (const CLI::Option* const option : options) {
    if (!option->get_positional()) continue;
    std::string argument = option->get_name(/*positional=*/true);
    if (takes_many(*option)) argument += "...";
    usage += option->get_required() ? " " + argument : " [" + argument + "]";
  }
  if (!command.get_subcommands({}).empty()) {
    usage += command.get_require_subcommand_min() > 0 ? " SUBCOMMAND" : " [SUBCOMMAND]";
  }
  return usage + "\n";
}

/// A section for each group, in the order of the groups' first subcommands.
std::string subcommand_sections(const CLI::App& command) {
  const std::vector<const CLI::App*> subcommands = command.get_subcommands({});
  std::vector<std::string> groups;
  for (const CLI::App* const each : subcommands) {
    if (std::ranges::count(groups, each->get_group()) == 0) groups.push_back(each->get_group());
  }
  std::string text;
  for (const std::string& group : groups) {
    std::string entries;
    for (const CLI::App* const each : subcommands) {
      if (each->get_group() == group) entries += entry(each->get_name(), each->get_description());
    }
    text += section(group, entries);
  }
  return text;
}
}  // namespace

std::string help_text(const CLI::App& command, const std::string& name) {
  const Options options = own_options(command);
  std::string arguments;
  std::string named;
  for (const CLI::Option* const option : options) {
    std::string& entries = option->get_positional() ? arguments : named;
    entries += entry(term_of(*option, options), option->get_description());
  }
  std::string text = command.get_description() + "\n" + usage_of(command, options, name);
  text += section("Positionals", arguments);
  text += section("Options", named);
  text += subcommand_sections(command) + "\n";
  if (!command.get_footer().empty()) text += command.get_footer() + "\n";
  return text;
}
}  // namespace terrace
