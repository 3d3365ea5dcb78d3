// `terrace clear`: removes the objects of a namespace and its runs, from one tier or from all.
#include <cstdio>
#include <iostream>
#include <map>
#include <memory>

#include "base/limits.h"
#include "base/text/printable.h"
#include "client/session/namespaces.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/tier_objects.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
struct ClearArguments {
  std::string ns;
  std::string tier;  // empty: all
  std::string prefix;
  bool yes = false;
};

struct Cleared {
  uint64_t objects = 0;
  uint64_t bytes = 0;
  uint64_t kept = 0;
  uint64_t failed = 0;
};

/// Sends one request to one node, shows its progress and adds its result to `total`.
Status clear_on(const Globals& globals, const std::string& node, const proto::ClearRequest& request,
                Progress* progress, Cleared* total) {
  TERRACE_ASSIGN_OR_RETURN(const AdminCall call, begin_admin_call(globals, node, true));
  const auto stub = proto::TierAdmin::NewStub(call.channel);
  const auto stream = stub->Clear(call.context.get(), request);
  proto::ClearProgress step;
  Cleared here;
  while (stream->Read(&step)) {
    here = {step.cleared(), step.bytes(), step.kept(), step.failed()};
    progress->show(total->objects + here.objects, node);
  }
  total->objects += here.objects;
  total->bytes += here.bytes;
  total->kept += here.kept;
  total->failed += here.failed;
  return end_of_stream(stream->Finish(), step.over(), node);
}

using ListedNamespace = proto::ListNamespacesReply::Namespace;

/// Engines would still hit the runs of a namespace whose single blocks are gone.
std::vector<ListedNamespace> with_runs(const ListedNamespace& ns,
                                       std::span<const ListedNamespace> all) {
  std::vector<ListedNamespace> chosen = {ns};
  const std::string layout = layout_of_runs(sha256(ns.fingerprint()));
  for (const ListedNamespace& other : all) {
    const StatusOr<Fingerprint> its = parse_fingerprint(other.fingerprint());
    if (its.ok() && its->engine_layout == layout && other.name().starts_with(ns.name() + "-runs-"))
      chosen.push_back(other);
  }
  return chosen;
}

Status clear_all(const Globals& globals, const ClearArguments& arguments, const ListedNamespace& ns,
                 NodeRound* round, Cleared* total) {
  uint64_t expected = ns.objects();
  TierObjects objects;
  objects.tenant = globals.tenant;
  objects.ns = ns.name();
  std::map<std::string, Status> unlisted;
  if (!arguments.prefix.empty()) {
    // Objects that only the shared tier has are missing, because their names are unknown.
    TERRACE_ASSIGN_OR_RETURN(const NodeRound listed,
                             list_objects(globals, ns.name(), [&](const ObjectEntry& entry) {
                               if (entry.raw_key.starts_with(arguments.prefix)) {
                                 objects.keys.push_back(entry.key);
                               }
                               return true;
                             }));
    unlisted = listed.failures();
    expected = objects.keys.size();
  }
  Progress progress("clear", std::max<uint64_t>(1, total->objects + expected), !globals.json);
  round->each([&](const std::string& node) {
    if (unlisted.contains(node)) return unlisted.at(node);
    // A request without keys clears all objects.
    if (!arguments.prefix.empty() && objects.keys.empty()) return ok_status();
    for (size_t first = 0; first == 0 || first < objects.keys.size(); first += kKeysPerRequestMax) {
      const size_t count = std::min<size_t>(kKeysPerRequestMax, objects.keys.size() - first);
      proto::ClearRequest request;
      *request.mutable_objects() = objects.message(first, count);
      request.set_tier(arguments.tier);
      Status done = clear_on(globals, node, request, &progress, total);
      // kNotFound: this node never opened the namespace, so it has no objects of it.
      if (!done.ok() && done.code() != StatusCode::kNotFound) return done;
    }
    return ok_status();
  });
  return ok_status();
}

bool agreed(const Globals& globals, const ClearArguments& arguments, uint64_t objects,
            uint64_t bytes) {
  if (arguments.yes) return true;
  if (globals.json) return false;
  const std::string where = arguments.tier.empty() ? "every tier, the shared one included"
                                                   : "the tier " + arguments.tier +
                                                         ", also those that have no other copy";
  std::printf("Clear %s of namespace \"%s\" (%s objects, %s) of tenant \"%s\" from %s? [y/N] ",
              arguments.prefix.empty()
                  ? "all objects"
                  : ("objects named " + shown_name(arguments.prefix) + "...").c_str(),
              printable(arguments.ns).c_str(), human_count(objects).c_str(),
              human_bytes(bytes).c_str(), printable(globals.tenant).c_str(), where.c_str());
  std::fflush(stdout);
  std::string answer;
  std::getline(std::cin, answer);
  return answer == "y" || answer == "yes";
}

void mention_other_members(const Globals& globals, size_t named) {
  const std::vector<ClusterMember> members = known_cluster(globals).view.members;
  const auto count = static_cast<size_t>(std::ranges::count_if(
      members, [](const ClusterMember& member) { return member.state != NodeState::gone; }));
  if (count <= named) return;
  std::fprintf(stderr,
               "terrace clear: --node names %zu of the cluster's %zu nodes, and the others keep "
               "their objects; --scope cluster clears all\n",
               named, count);
}

int run_clear(const ClearArguments& arguments, Globals globals) {
  if (globals.scope == Scope::usual) {
    globals.scope = Scope::named;
    mention_other_members(globals, node_names(globals).size());
  }
  NodeRound round(globals, globals.scope);
  const auto namespaces = list_namespaces(globals, &round);
  const auto known = std::find_if(namespaces.begin(), namespaces.end(),
                                  [&](const auto& ns) { return ns.name() == arguments.ns; });
  if (known == namespaces.end()) {
    if (!round.failures().empty()) return round.finish("clear", Json::object());
    return report_failure(
        globals, "clear",
        error(StatusCode::kNotFound,
              "no namespace \"" + arguments.ns + "\" of tenant \"" + globals.tenant + "\""));
  }
  const std::vector<ListedNamespace> chosen = with_runs(*known, namespaces);
  uint64_t objects = 0, bytes = 0;
  for (const ListedNamespace& ns : chosen) {
    objects += ns.objects();
    bytes += ns.bytes();
  }
  if (!agreed(globals, arguments, objects, bytes)) {
    return report_failure(globals, "clear",
                          error(StatusCode::kAborted, "nothing was cleared: answer y, or --yes"));
  }
  Cleared cleared;
  for (const ListedNamespace& ns : chosen) {
    const Status done = clear_all(globals, arguments, ns, &round, &cleared);
    if (!done.ok()) return report_failure(globals, "clear", done);
  }
  if (!globals.json && !round.all_failed()) {
    std::printf("%s objects cleared (%s), %s kept: pinned or in use, %s failed\n",
                human_count(cleared.objects).c_str(), human_bytes(cleared.bytes).c_str(),
                human_count(cleared.kept).c_str(), human_count(cleared.failed).c_str());
  }
  return round.finish("clear",
                      {{"namespace", arguments.ns},
                       {"tier", arguments.tier.empty() ? "all" : arguments.tier},
                       {"cleared", cleared.objects},
                       {"bytes", cleared.bytes},
                       {"kept", cleared.kept},
                       {"failed", cleared.failed}},
                      cleared.failed == 0 ? kExitOk : kExitNo);
}
}  // namespace

void add_clear(Command app, Invocation* invocation) {
  const Command command = app.add_command("clear", "Drop the objects of a namespace");
  auto arguments = std::make_shared<ClearArguments>();
  command.add_option("--namespace", &arguments->ns, "Which one, of --tenant").required();
  command.add_option("--tier", &arguments->tier, "Only the copies there; default: all tiers")
      .one_of({"dram", "nvme", "shared"});
  command.add_option("--prefix", &arguments->prefix, "Only raw objects whose names begin so");
  command.add_flag("--yes", &arguments->yes, "Do not ask");
  command.footer(
      examples("  terrace clear --namespace files\n"
               "  terrace clear --namespace llama-8b --tier dram --scope cluster --yes\n"
               "  terrace clear --namespace files --prefix reports/2024 --yes --json\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_clear(*arguments, globals);
    };
  });
}
}  // namespace terrace
