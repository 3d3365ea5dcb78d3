// `terrace clear`: removes the objects of a namespace and its runs, from one tier or from all. For
// a whole namespace on all nodes, it makes a purge that spares pinned objects.
#include <cstdio>
#include <map>
#include <memory>
#include <optional>

#include "base/limits.h"
#include "base/text/printable.h"
#include "client/session/namespaces.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/purge_run.h"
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

std::string clear_question(const Globals& globals, const ClearArguments& arguments,
                           std::span<const ListedNamespace> chosen) {
  uint64_t objects = 0, bytes = 0;
  for (const ListedNamespace& ns : chosen) {
    objects += ns.objects();
    bytes += ns.bytes();
  }
  const std::string what = arguments.prefix.empty()
                               ? "all objects"
                               : "objects named " + shown_name(arguments.prefix) + "...";
  const std::string where = arguments.tier.empty() ? "every tier, the shared one included"
                                                   : "the tier " + arguments.tier +
                                                         ", also those that have no other copy";
  return "Clear " + what + " of namespace \"" + printable(arguments.ns) + "\" (" +
         human_count(objects) + " objects, " + human_bytes(bytes) + ") of tenant \"" +
         printable(globals.tenant) + "\" from " + where + "?";
}

/// Whether --node leaves out members of its cluster. `mention`: it says so.
bool leaves_out_members(const Globals& globals, bool mention) {
  const size_t named = node_names(globals).size();
  const std::vector<ClusterMember> members = known_cluster(globals).view.members;
  const auto count = static_cast<size_t>(std::ranges::count_if(
      members, [](const ClusterMember& member) { return member.state != NodeState::gone; }));
  if (count > named && mention) {
    std::fprintf(stderr,
                 "terrace clear: --node names %zu of the cluster's %zu nodes, and the others keep "
                 "their objects; --scope cluster clears all, and --scope named only these\n",
                 named, count);
  }
  return count > named;
}

Json report_cleared(const Globals& globals, const ClearArguments& arguments, const Cleared& cleared,
                    bool any_node) {
  if (!globals.json && any_node) {
    std::printf("%s objects cleared (%s), %s kept: pinned or in use, %s failed\n",
                human_count(cleared.objects).c_str(), human_bytes(cleared.bytes).c_str(),
                human_count(cleared.kept).c_str(), human_count(cleared.failed).c_str());
  }
  return {{"namespace", arguments.ns},  {"tier", arguments.tier.empty() ? "all" : arguments.tier},
          {"cleared", cleared.objects}, {"bytes", cleared.bytes},
          {"kept", cleared.kept},       {"failed", cleared.failed}};
}

/// Nullopt: a node is of a release without purges. `cleared` then has what the others have done.
std::optional<int> clear_by_purge(const Globals& globals, const ClearArguments& arguments,
                                  const NodeRound& round, Cleared* cleared) {
  const StatusOr<PurgeOutcome> outcome = run_purges(
      globals, {{.tenant = globals.tenant, .ns = arguments.ns, .keeps_pinned = true}}, round);
  if (!outcome.ok()) return report_failure(globals, "clear", outcome.status());
  *cleared = {outcome->objects, outcome->bytes};
  for (const auto& [node, failure] : outcome->unconfirmed) {
    if (failure.code() != StatusCode::kUnimplemented) continue;
    std::fprintf(
        stderr, "terrace clear: node %s is of an older release, so copies may bring objects back\n",
        printable(node).c_str());
    return std::nullopt;
  }
  cleared->kept = outcome->pinned;
  const Json result = report_cleared(globals, arguments, *cleared, !outcome->confirmed.empty());
  if (cleared->kept > 0 && !globals.json)
    std::printf("`terrace purge` also erases pinned objects\n");
  return finish_purge(globals, "clear", *outcome, result, cleared->kept == 0 ? kExitOk : kExitNo);
}

int run_clear(const ClearArguments& arguments, Globals globals) {
  const bool usual = globals.scope == Scope::usual;
  const bool partial = globals.scope != Scope::cluster && leaves_out_members(globals, usual);
  if (usual) globals.scope = Scope::named;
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
  if (!arguments.yes && !user_agrees(globals, clear_question(globals, arguments, chosen))) {
    return report_failure(globals, "clear",
                          error(StatusCode::kAborted, "nothing was cleared: answer y, or --yes"));
  }
  Cleared cleared;
  if (!partial && arguments.tier.empty() && arguments.prefix.empty()) {
    if (const auto code = clear_by_purge(globals, arguments, round, &cleared)) return *code;
  }
  for (const ListedNamespace& ns : chosen) {
    const Status done = clear_all(globals, arguments, ns, &round, &cleared);
    if (!done.ok()) return report_failure(globals, "clear", done);
  }
  return round.finish("clear", report_cleared(globals, arguments, cleared, !round.all_failed()),
                      cleared.failed == 0 && !(partial && usual) ? kExitOk : kExitNo);
}
}  // namespace

void add_clear(Command app, Invocation* invocation) {
  const Command command =
      app.add_command("clear", "Erase the objects of a namespace, except pinned objects");
  auto arguments = std::make_shared<ClearArguments>();
  command.add_option("--namespace", &arguments->ns, "The namespace of --tenant to clear")
      .required();
  command
      .add_option("--tier", &arguments->tier,
                  "Erase only the copies in this tier; default: all tiers")
      .one_of({"dram", "nvme", "shared"});
  command.add_option("--prefix", &arguments->prefix,
                     "Erase only raw objects whose names begin with this text");
  command.add_flag("--yes", &arguments->yes, "Do not ask for confirmation");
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
