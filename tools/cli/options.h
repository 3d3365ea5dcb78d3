// Commands, options and flags of a command line, with their help text. Only options.cc includes
// CLI11, because its templates take seconds to compile. Single-threaded.
#pragma once
#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"

namespace CLI {
class App;
class Option;
}  // namespace CLI

namespace terrace {

/// A handle of an option, flag or positional argument. Copies refer to the same option, which
/// exists as long as its CommandLine. The setters return the handle, so that calls can be chained.
class Option {
 public:
  explicit Option(CLI::Option* option) : option_(option) {}

  Option required() const;
  /// Shows the variable's current value as the default in the help text.
  Option show_default() const;
  /// Refuses numbers outside [min, max]. Number: int, uint32_t, int64_t, uint64_t or double.
  template <class Number>
  Option range(Number min, Number max) const;
  /// Refuses words that are not in the list. Letter case does not matter: the variable gets the
  /// list's word.
  Option one_of(const std::vector<std::string>& words) const;
  /// Refuses a command line that has both options.
  Option excludes(const Option& other) const;

  /// Whether the command line has this option. Valid after the parse.
  bool given() const;

 private:
  CLI::Option* option_;
};

/// A handle of a command, like Option. `names` of options are "--long", "-s,--long", or "NAME" for
/// a positional argument. The parse writes the values to the given variables, which must exist
/// until then. Floating-point options refuse nan and infinity.
class Command {
 public:
  explicit Command(CLI::App* app) : app_(app) {}

  Command add_command(const std::string& name, const std::string& help) const;
  /// Refuses a command line that names none of this command's subcommands.
  void require_command() const;
  /// The help text lists the subcommands that were added since the last call under this title.
  /// It begins with "Subcommands", which is what scripts look for.
  void group_new_commands(const std::string& title) const;

  Option add_option(const std::string& names, std::string* value, const std::string& help) const;
  Option add_option(const std::string& names, std::vector<std::string>* values,
                    const std::string& help) const;
  Option add_option(const std::string& names, uint32_t* value, const std::string& help) const;
  Option add_option(const std::string& names, int64_t* value, const std::string& help) const;
  Option add_option(const std::string& names, uint64_t* value, const std::string& help) const;
  Option add_option(const std::string& names, double* value, const std::string& help) const;
  /// A size in the grammar of parse_size() (base/text/quantity.h). `value` gets the number of
  /// `unit` bytes, which a number without a unit counts already.
  Option add_size(const std::string& names, uint64_t* value, const std::string& help,
                  uint64_t unit = 1) const;
  Option add_size(const std::string& names, double* value, const std::string& help) const;
  /// The same for a time, in the grammar of parse_duration(). `unit`: of `value`.
  Option add_duration(const std::string& names, int64_t* value, const std::string& help,
                      Nanos unit) const;
  Option add_duration(const std::string& names, uint32_t* value, const std::string& help,
                      Nanos unit) const;
  /// In seconds, also with a fraction.
  Option add_duration(const std::string& names, double* value_s, const std::string& help) const;
  /// If the flag is given, sets `value` to true, or with "!--no-x" in `names` to false.
  Option add_flag(const std::string& names, bool* value, const std::string& help) const;
  /// An option with one word for each value of an enum. The help text lists them in this order.
  template <class Enum>
  Option add_choice(const std::string& names, Enum* value,
                    const std::vector<std::pair<std::string, Enum>>& choices,
                    const std::string& help) const {
    std::vector<std::string> words;
    words.reserve(choices.size());
    for (const auto& choice : choices) words.push_back(choice.first);
    const auto choose = [value, choices](size_t chosen) { *value = choices[chosen].second; };
    return add_words(names, words, choose, help);
  }

  /// The text under the options.
  void footer(const std::string& text) const;
  /// `act` runs at the end of the parse if the command line names this command.
  void when_chosen(std::function<void()> act) const;
  /// Ends the parse as wrong usage. Only for when_chosen()'s `act`. Throws; parse() catches it.
  [[noreturn]] void refuse(const std::string& why) const;
  std::string name() const;

 private:
  Option add_words(const std::string& names, const std::vector<std::string>& words,
                   std::function<void(size_t chosen)> choose, const std::string& help) const;

  CLI::App* app_;
};

/// A program's whole command line. Owns its commands and options.
class CommandLine {
 public:
  CommandLine(const std::string& help, const std::string& version);
  CommandLine(const CommandLine&) = delete;
  CommandLine& operator=(const CommandLine&) = delete;
  ~CommandLine();

  /// The program itself. Its options may also follow the name of a command.
  Command program() const { return Command(app_.get()); }

  enum class Outcome { chosen, answered, wrong };
  /// chosen: a command was chosen. answered: help or the version was printed. wrong: the command
  /// line was refused, and stderr says why.
  Outcome parse(int argc, char** argv) const;
  /// The command that the parse chose, such as "tier status".
  std::string chosen() const;

 private:
  std::unique_ptr<CLI::App> app_;
};
}  // namespace terrace
