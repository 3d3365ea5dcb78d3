#include "server/service/command_line.h"

#include <algorithm>
#include <utility>

#include "base/text/nearest.h"

namespace terrace {

std::string usage_of(const ProgramHelp& program, const std::vector<Option>& options) {
  constexpr size_t kNameColumns = 28;
  std::string out = program.name + " - " + program.about + "\n\nUsage: " + program.name +
                    " [--config FILE] [--OPTION VALUE]...\n\n"
                    "Options (in the file with _ for -, flags win):\n";
  for (const Option& o : options) {
    const size_t blanks = o.name.size() < kNameColumns ? kNameColumns - o.name.size() : 1;
    out += "  --" + o.name + std::string(blanks, ' ') + o.help + " [" + o.show() + "]\n";
  }
  return out + "\nExamples:\n" + program.examples;
}

Status read_command_line(int argc, const char* const* argv, const std::vector<Option>& options,
                         const std::function<Status(const std::string& path)>& apply_file,
                         bool* help) {
  std::vector<std::pair<const Option*, std::string>> given;
  for (int i = 1; i < argc; ++i) {
    std::string word = argv[i];
    if (word == "--help" || word == "-h") {
      *help = true;
      return ok_status();
    }
    if (!word.starts_with("--")) {
      return error(StatusCode::kInvalidArgument, "\"" + word + "\": flags begin with --");
    }
    word = word.substr(2);
    const size_t equals = word.find('=');
    std::string value = equals == std::string::npos ? "" : word.substr(equals + 1);
    word = word.substr(0, equals);
    const auto found = std::find_if(options.begin(), options.end(),
                                    [&](const Option& o) { return o.name == word; });
    if (found == options.end() && word != "config") {
      std::vector<std::string> names = {"config"};
      for (const Option& option : options) names.push_back(option.name);
      return error(StatusCode::kInvalidArgument,
                   "--" + word + ": unknown; see --help" + did_you_mean(word, names));
    }
    const bool has_next = i + 1 < argc && !std::string(argv[i + 1]).starts_with("--");
    if (equals == std::string::npos) {
      if (has_next) {
        value = argv[++i];
      } else if (found != options.end() && found->flag) {
        value = "true";
      } else {
        return error(StatusCode::kInvalidArgument, "--" + word + " needs a value");
      }
    }
    if (word == "config") {
      TERRACE_RETURN_IF_ERROR(apply_file(value));
    } else {
      given.emplace_back(&*found, value);
    }
  }
  for (const auto& [option, value] : given) TERRACE_RETURN_IF_ERROR(option->set(value));
  return ok_status();
}
}  // namespace terrace
