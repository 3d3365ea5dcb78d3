// `terrace ls`: lists the objects of a namespace, the namespaces, or the models.
#include <cstdio>
#include <memory>

#include "base/text/printable.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/models.h"
#include "tools/cli/objects/tier_objects.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
struct LsArguments {
  std::string ns = kFilesNamespace;
  bool namespaces = false;
  bool models = false;
  uint64_t limit = 1000;
};

std::string name_or_key(const ObjectEntry& entry) {
  return entry.raw_key.empty() ? "key:" + entry.key.hex() : entry.raw_key;
}

int ls_objects(const LsArguments& arguments, const Globals& globals) {
  std::vector<ObjectEntry> entries;
  bool more = false;
  const StatusOr<NodeRound> round =
      list_objects(globals, arguments.ns, [&](const ObjectEntry& entry) {
        more = entries.size() == arguments.limit;
        if (!more) entries.push_back(entry);
        return !more;
      });
  if (!round.ok()) return report_failure(globals, "ls", round.status());
  Json objects = Json::array();
  Table table({"name", "bytes", "tiers"}, true);
  for (const ObjectEntry& entry : entries) {
    if (globals.json) {
      objects.push_back({{"name", entry.raw_key},
                         {"key", entry.key.hex()},
                         {"bytes", entry.info.bytes},
                         {"sections", entry.info.sections},
                         {"tiers", tiers_text(entry.info.tiers)}});
    } else {
      table.add({name_or_key(entry), human_bytes(entry.info.bytes), tiers_text(entry.info.tiers)});
    }
  }
  if (!globals.json && !round->all_failed()) {
    std::printf("%s%zu objects in \"%s\"%s\n", entries.empty() ? "" : table.text().c_str(),
                entries.size(), printable(arguments.ns).c_str(),
                more ? "; there are more: raise --limit" : "");
    if (entries.empty()) {
      std::fflush(stdout);
      std::fputs("`terrace ls --models` lists the KV that engines have stored.\n", stderr);
    }
  }
  return round->finish("ls", {{"namespace", arguments.ns}, {"objects", objects}, {"more", more}});
}

int ls_namespaces(const Globals& globals) {
  NodeRound round(globals, Scope::cluster);
  Table table({"name", "model", "objects", "bytes", "quota"});
  Json entries = Json::array();
  for (const auto& entry : list_namespaces(globals, &round)) {
    table.add({entry.name(), entry.model_id(), human_count(entry.objects()),
               human_bytes(entry.bytes()),
               entry.bytes_max() == 0 ? "none" : human_bytes(entry.bytes_max())});
    entries.push_back({{"name", entry.name()},
                       {"tenant", entry.tenant()},
                       {"model", entry.model_id()},
                       {"objects", entry.objects()},
                       {"bytes", entry.bytes()},
                       {"pinned_bytes", entry.pinned_bytes()},
                       {"bytes_max", entry.bytes_max()}});
  }
  if (!globals.json && !round.all_failed()) std::printf("%s", table.text().c_str());
  return round.finish("ls", {{"namespaces", entries}});
}

int ls_models(const Globals& globals) {
  NodeRound round(globals, Scope::cluster);
  Table table({"model", "checkpoint", "namespaces", "bytes", "pinned", "last use"});
  Json entries = Json::array();
  for (const StoredModel& model : models_of(list_namespaces(globals, &round))) {
    std::string names;
    for (const std::string& name : model.names) names += (names.empty() ? "" : ", ") + name;
    table.add({names, model.checkpoint.empty() ? "-" : model.short_checkpoint(),
               human_count(model.namespaces.size()), human_bytes(model.bytes),
               human_bytes(model.pinned_bytes),
               model.idle_ms ? human_duration(milliseconds(*model.idle_ms)) + " ago" : "-"});
    entries.push_back({{"names", model.names},
                       {"checkpoint", model.checkpoint},
                       {"namespaces", model.namespaces},
                       {"objects", model.objects},
                       {"bytes", model.bytes},
                       {"pinned_bytes", model.pinned_bytes},
                       {"idle_ms", model.idle_ms ? Json(*model.idle_ms) : Json()}});
  }
  if (!globals.json && !round.all_failed()) std::printf("%s", table.text().c_str());
  return round.finish("ls", {{"models", entries}});
}
}  // namespace

void add_ls(Command app, Invocation* invocation) {
  const Command command = app.add_command("ls", "List the objects of a namespace, or the models");
  auto arguments = std::make_shared<LsArguments>();
  command.add_option("--namespace", &arguments->ns, "The namespace to list").show_default();
  const Option namespaces =
      command.add_flag("--namespaces", &arguments->namespaces, "List the namespaces instead");
  command
      .add_flag("--models", &arguments->models,
                "List the models with their checkpoint, bytes and last use")
      .excludes(namespaces);
  command.add_option("--limit", &arguments->limit, "The most objects to list")
      .range(uint64_t{1}, uint64_t{1'000'000})
      .show_default();
  command.footer(
      examples("  terrace ls\n"
               "  terrace ls --models\n"
               "  terrace ls --namespaces\n"
               "  terrace ls --namespace llama-8b --limit 20 --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      if (arguments->models) return ls_models(globals);
      return arguments->namespaces ? ls_namespaces(globals) : ls_objects(*arguments, globals);
    };
  });
}
}  // namespace terrace
