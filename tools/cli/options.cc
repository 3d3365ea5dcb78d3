#include "tools/cli/options.h"

#include <CLI/CLI.hpp>
#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <iostream>
#include <sstream>
#include <type_traits>

#include "base/limits.h"
#include "base/text/nearest.h"
#include "base/text/printable.h"
#include "base/text/quantity.h"
#include "tools/cli/help_text.h"

namespace terrace {
namespace {
constexpr char kUsualGroup[] = "Subcommands";

template <class Value>
Option add(CLI::App* app, const std::string& names, Value* value, const std::string& help) {
  return Option(app->add_option(names, *value, help));
}

/// Needed because CLI11 reads "-1" as the largest unsigned number.
std::string refuse_negative(const std::string& text) {
  return text.starts_with('-') ? text + " is negative" : std::string();
}

/// Needed because CLI11 reads "010" as 8.
std::string drop_leading_zeros(std::string& text) {
  if (text.size() > 1 && text.find_first_not_of("0123456789") == std::string::npos) {
    text.erase(0, std::min(text.find_first_not_of('0'), text.size() - 1));
  }
  return {};
}

/// Needed because CLI11 reads "nan", "inf" and "1e999", and nan passes every range.
std::string refuse_not_finite(const std::string& text) {
  char* end = nullptr;
  const double number = std::strtod(text.c_str(), &end);
  if (!text.empty() && *end == '\0' && std::isfinite(number)) return {};
  return "\"" + text + "\": want a finite number, such as 2.5";
}

template <class Value>
CLI::Option* add_number(CLI::App* app, const std::string& names, Value* value,
                        const std::string& help) {
  CLI::Option* const option = app->add_option(names, *value, help);
  if constexpr (std::is_floating_point_v<Value>) {
    option->check(CLI::Validator(refuse_not_finite, ""));
  } else {
    option->transform(CLI::Validator(drop_leading_zeros, ""));
  }
  if constexpr (std::is_unsigned_v<Value>) option->check(CLI::Validator(refuse_negative, ""));
  return option;
}

/// Makes an option whose text `to_number` converts to the number that CLI11 then reads, so that
/// range() sees a plain number. `to_number` returns StatusOr<std::string>.
template <class Value, class ToNumber>
Option add_quantity(CLI::App* app, const std::string& names, Value* value, const std::string& help,
                    const char* type, ToNumber to_number) {
  CLI::Option* const option = add_number(app, names, value, help);
  const auto convert = [to_number](std::string& text) {
    const StatusOr<std::string> number = to_number(text);
    if (!number.ok()) return number.status().message();
    text = *number;
    return std::string();
  };
  option->transform(CLI::Validator(convert, ""));
  option->type_name(type);
  return Option(option);
}

StatusOr<std::string> size_text(const std::string& text, uint64_t unit) {
  TERRACE_ASSIGN_OR_RETURN(const uint64_t count, parse_size(text, unit));
  return std::to_string(count);
}

StatusOr<std::string> duration_text(const std::string& text, Nanos unit) {
  TERRACE_ASSIGN_OR_RETURN(const uint64_t count, parse_duration(text, unit));
  return std::to_string(count);
}

/// Whether `text` is a plain number, such as 0.3 or 1e9. CLI11 reads these itself.
bool is_plain(const std::string& text) {
  return !text.empty() && text.find_first_not_of("0123456789.eE+-") == std::string::npos &&
         text.back() >= '0' && text.back() <= '9';
}

/// Why the command line names no command of `app`; empty if it does, or needs none. CLI11 says only
/// that a subcommand is required.
std::string missing_command(const CLI::App* app) {
  while (!app->get_subcommands().empty()) app = app->get_subcommands().front();
  if (app->get_require_subcommand_min() == 0) return {};
  std::vector<std::string> names;
  for (const CLI::App* command : app->get_subcommands({})) names.push_back(command->get_name());
  while (app->remaining().empty() && app->get_parent() != nullptr) app = app->get_parent();
  const std::vector<std::string> rest = app->remaining();
  const std::string cause =
      rest.empty() || rest.front().starts_with('-')
          ? "A command is required"
          : "There is no command \"" + rest.front() + "\"" + did_you_mean(rest.front(), names);
  return cause + "\nCommands: " + CLI::detail::join(names, ", ");
}
}  // namespace

Option Option::required() const {
  option_->required();
  return *this;
}

Option Option::show_default() const {
  option_->capture_default_str();
  return *this;
}

template <class Number>
Option Option::range(Number min, Number max) const {
  // The refusal names the range, which would crowd the help text.
  option_->check(CLI::Range(min, max).description(""));
  return *this;
}
template Option Option::range(int, int) const;
template Option Option::range(uint32_t, uint32_t) const;
template Option Option::range(int64_t, int64_t) const;
template Option Option::range(uint64_t, uint64_t) const;
template Option Option::range(double, double) const;

Option Option::one_of(const std::vector<std::string>& words) const {
  option_->transform(CLI::IsMember(words, CLI::ignore_case));
  return *this;
}

Option Option::excludes(const Option& other) const {
  option_->excludes(other.option_);
  return *this;
}

bool Option::given() const {
  return option_->count() > 0;
}

Command Command::add_command(const std::string& name, const std::string& help) const {
  return Command(app_->add_subcommand(name, help));
}

void Command::group_new_commands(const std::string& title) const {
  for (CLI::App* const command : app_->get_subcommands({})) {
    if (command->get_group() == kUsualGroup) command->group(title);
  }
}

void Command::require_command() const {
  app_->require_subcommand(1);
}

Option Command::add_option(const std::string& names, std::string* value,
                           const std::string& help) const {
  return add(app_, names, value, help);
}

Option Command::add_option(const std::string& names, std::vector<std::string>* values,
                           const std::string& help) const {
  return add(app_, names, values, help);
}

Option Command::add_option(const std::string& names, uint32_t* value,
                           const std::string& help) const {
  return Option(add_number(app_, names, value, help));
}

Option Command::add_option(const std::string& names, int64_t* value,
                           const std::string& help) const {
  return Option(add_number(app_, names, value, help));
}

Option Command::add_option(const std::string& names, uint64_t* value,
                           const std::string& help) const {
  return Option(add_number(app_, names, value, help));
}

Option Command::add_option(const std::string& names, double* value, const std::string& help) const {
  return Option(add_number(app_, names, value, help));
}

Option Command::add_size(const std::string& names, uint64_t* value, const std::string& help,
                         uint64_t unit) const {
  const char* const type = unit == 1 ? "SIZE" : unit == kKiB ? "KIB" : "MIB";
  return add_quantity(app_, names, value, help, type,
                      [unit](const std::string& text) { return size_text(text, unit); });
}

Option Command::add_size(const std::string& names, double* value, const std::string& help) const {
  return add_quantity(app_, names, value, help, "SIZE", [](const std::string& text) {
    return is_plain(text) ? StatusOr<std::string>(text) : size_text(text, 1);
  });
}

Option Command::add_duration(const std::string& names, int64_t* value, const std::string& help,
                             Nanos unit) const {
  return add_quantity(app_, names, value, help, "TIME",
                      [unit](const std::string& text) { return duration_text(text, unit); });
}

Option Command::add_duration(const std::string& names, uint32_t* value, const std::string& help,
                             Nanos unit) const {
  return add_quantity(app_, names, value, help, "TIME",
                      [unit](const std::string& text) { return duration_text(text, unit); });
}

Option Command::add_duration(const std::string& names, double* value_s,
                             const std::string& help) const {
  return add_quantity(app_, names, value_s, help, "TIME",
                      [](const std::string& text) -> StatusOr<std::string> {
                        if (is_plain(text)) return text;
                        TERRACE_ASSIGN_OR_RETURN(const uint64_t ns, parse_duration(text, Nanos(1)));
                        return std::to_string(static_cast<double>(ns) / 1e9);
                      });
}

Option Command::add_flag(const std::string& names, bool* value, const std::string& help) const {
  return Option(app_->add_flag(names, *value, help));
}

Option Command::add_words(const std::string& names, const std::vector<std::string>& words,
                          std::function<void(size_t chosen)> choose,
                          const std::string& help) const {
  const std::function<void(const std::string&)> take = [words, choose](const std::string& word) {
    choose(static_cast<size_t>(std::find(words.begin(), words.end(), word) - words.begin()));
  };
  CLI::Option* const option = app_->add_option_function(names, take, help);
  // No description, because the type's name lists the words.
  option->transform(CLI::IsMember(words, CLI::ignore_case).description(""));
  option->type_name(CLI::detail::join(words, "|"));
  return Option(option);
}

void Command::footer(const std::string& text) const {
  app_->footer(text);
}

void Command::when_chosen(std::function<void()> act) const {
  app_->callback(std::move(act));
}

void Command::refuse(const std::string& why) const {
  throw CLI::ValidationError(app_->get_name(), why);
}

std::string Command::name() const {
  return app_->get_name();
}

CommandLine::CommandLine(const std::string& help, const std::string& version)
    : app_(std::make_unique<CLI::App>(help)) {
  app_->set_version_flag("--version", version);
  app_->fallthrough();
  app_->formatter_fn([](const CLI::App* command, const std::string& name, CLI::AppFormatMode) {
    return help_text(*command, name);
  });
  app_->group(kUsualGroup);
#if CLI11_VERSION_MAJOR * 100 + CLI11_VERSION_MINOR >= 206
  // These releases would name a missing option before a wrong one.
  app_->option_defaults()->callback_priority(CLI::CallbackPriority::PreRequirementsCheck);
#endif
}

CommandLine::~CommandLine() = default;

CommandLine::Outcome CommandLine::parse(int argc, char** argv) const {
  try {
    app_->parse(argc, argv);
  } catch (const CLI::ParseError& problem) {
    std::ostringstream refusal;
    if (app_->exit(problem, std::cout, refusal) == 0) return Outcome::answered;
    std::string text = problem.get_name() == "RequiredError" ? missing_command(app_.get()) : "";
    if (text.empty()) text = refusal.str();
    while (text.ends_with('\n')) text.pop_back();
    std::cerr << printable_lines(text) << '\n';
    return Outcome::wrong;
  }
  return Outcome::chosen;
}

std::string CommandLine::chosen() const {
  std::string words;
  for (const CLI::App* app = app_.get(); !app->get_subcommands().empty();) {
    app = app->get_subcommands().front();
    words += (words.empty() ? "" : " ") + app->get_name();
  }
  return words;
}
}  // namespace terrace
