// The options that all commands have, and the environment variables that stand in for them.
// Single-threaded.
#pragma once
#include <string>
#include <vector>

#include "base/status.h"
#include "tools/cli/command.h"

namespace terrace {

class GlobalOptions {
 public:
  /// Adds the options to `program`. The parse writes to `globals`, which must outlive this object.
  GlobalOptions(const Command& program, Globals* globals);
  GlobalOptions(const GlobalOptions&) = delete;
  GlobalOptions& operator=(const GlobalOptions&) = delete;

  /// After the parse: takes each option that the command line lacks from its variable, unless that
  /// is empty. kInvalidArgument names a variable with a wrong value.
  Status complete(const Environment& environment);

 private:
  struct Text {
    Option option;
    const char* variable;
    std::string* value;
  };
  Option add_text(const Command& program, const char* name, const char* variable,
                  std::string* value, const std::string& help);
  Status take_data_path(const std::string& word);

  Globals* globals_;
  std::vector<Text> texts_;
  std::string token_path_;
  Option node_, token_file_, transport_;
};
}  // namespace terrace
