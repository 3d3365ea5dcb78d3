// `terrace pin`, `unpin` and `move`: protects objects from eviction, and moves them between tiers.
#include <memory>

#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/tier_objects.h"

namespace terrace {
namespace {
struct KeepArguments {
  std::vector<std::string> keys;
  std::string ns = kFilesNamespace;
  std::string to;
};

int run_pin(const KeepArguments& arguments, bool pin, const Globals& globals) {
  const std::string command = pin ? "pin" : "unpin";
  const auto objects = TierObjects::name(globals, arguments.ns, arguments.keys);
  if (!objects.ok()) return report_failure(globals, command, objects.status());
  NodeRound round(globals, Scope::cluster);
  const auto results = on_holders(&round, *objects, [&](const std::string& node, const auto& of) {
    proto::SetPinRequest request;
    *request.mutable_objects() = of;
    request.set_pin(pin);
    return admin_call<proto::TierAdmin>(globals, node, request, &proto::TierAdmin::Stub::SetPin);
  });
  return report_objects(globals, round, command, arguments.keys, results,
                        pin ? "pinned" : "unpinned");
}

int run_move(const KeepArguments& arguments, const Globals& globals) {
  const auto objects = TierObjects::name(globals, arguments.ns, arguments.keys);
  if (!objects.ok()) return report_failure(globals, "move", objects.status());
  NodeRound round(globals, Scope::cluster);
  const auto results = on_holders(&round, *objects, [&](const std::string& node, const auto& of) {
    proto::MoveRequest request;
    *request.mutable_objects() = of;
    request.set_to(arguments.to);
    return admin_call<proto::TierAdmin>(globals, node, request, &proto::TierAdmin::Stub::Move);
  });
  return report_objects(globals, round, "move", arguments.keys, results, "now in " + arguments.to);
}

Command add_keys(Command app, const char* name, const char* what,
                 const std::shared_ptr<KeepArguments>& arguments) {
  const Command command = app.add_command(name, what);
  command.add_option("KEY", &arguments->keys, "The objects' names, or key: and 64 hex digits")
      .required();
  command.add_option("--namespace", &arguments->ns, "The objects' namespace").show_default();
  return command;
}
}  // namespace

void add_pin(Command app, Invocation* invocation) {
  const auto arguments = std::make_shared<KeepArguments>();
  const Command command =
      add_keys(app, "pin", "Keep objects on their node, within the namespace's quota", arguments);
  command.footer(
      examples("  terrace pin report.pdf\n"
               "  terrace pin --namespace llama-8b key:5f0c... --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_pin(*arguments, true, globals);
    };
  });
}

void add_unpin(Command app, Invocation* invocation) {
  const auto arguments = std::make_shared<KeepArguments>();
  const Command command = add_keys(app, "unpin", "Let pinned objects be evicted again", arguments);
  command.footer(examples("  terrace unpin report.pdf\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_pin(*arguments, false, globals);
    };
  });
}

void add_move(Command app, Invocation* invocation) {
  const auto arguments = std::make_shared<KeepArguments>();
  const Command command = add_keys(app, "move", "Move objects to another tier", arguments);
  command
      .add_option(
          "--to", &arguments->to,
          "The tier that gets a copy. With nvme or shared, the copies in faster tiers are removed")
      .required()
      .one_of({"dram", "nvme", "shared"});
  command.footer(
      examples("  terrace move report.pdf --to dram\n"
               "  terrace move a b c --to shared --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) { return run_move(*arguments, globals); };
  });
}
}  // namespace terrace
