// `terrace rm`: erases objects.
#include <algorithm>
#include <cstdio>
#include <memory>

#include "base/text/printable.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/files.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
struct RmArguments {
  std::vector<std::string> keys;
  std::string ns = kFilesNamespace;
};

int run_rm(const RmArguments& arguments, const Globals& globals) {
  StatusOr<FileMover> mover = FileMover::open(globals, arguments.ns);
  if (!mover.ok()) return report_failure(globals, "rm", mover.status());
  Json outcomes = Json::array();
  int code = kExitOk;
  Status failure;
  for (const std::string& name : arguments.keys) {
    const StatusOr<ChunkKey> key = key_for(mover->client(), mover->ns(), name);
    if (!key.ok()) return report_failure(globals, "rm", key.status());
    const Status erased = mover->erase(*key);
    if (!erased.ok()) code = std::max(code, exit_code_of(erased));
    Json outcome = {{"name", name}, {"erased", erased.ok()}};
    if (!erased.ok() && erased.code() != StatusCode::kNotFound) {
      // A node that did not answer may keep a copy. The other nodes still lose the other objects.
      const Status named = error(erased.code(), name + ": " + erased.message());
      failure.update(named);
      outcome["error"] = json_of(erased);
      if (!globals.json) report_failure(globals, "rm", named);
    } else if (!globals.json) {
      std::printf("%s  %s\n", shown_name(name).c_str(), erased.ok() ? "erased" : "not there");
    }
    outcomes.push_back(outcome);
  }
  Json result = {{"command", "rm"}, {"ok", code == kExitOk}, {"objects", outcomes}};
  if (!failure.ok()) result["error"] = json_of(failure);
  if (globals.json) print_json(result);
  return code;
}
}  // namespace

void add_rm(Command app, Invocation* invocation) {
  const Command command = app.add_command("rm", "Erase objects");
  auto arguments = std::make_shared<RmArguments>();
  command.add_option("KEY", &arguments->keys, "The objects' names, or key: and 64 hex digits")
      .required();
  command.add_option("--namespace", &arguments->ns, "The objects' namespace").show_default();
  command.footer(
      examples("  terrace rm report.pdf\n"
               "  terrace rm a b c --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) { return run_rm(*arguments, globals); };
  });
}
}  // namespace terrace
