// `terrace purge`: erases a tenant, model, namespace, session or cache_salt in the whole cluster.
#include <algorithm>
#include <cstdio>
#include <memory>

#include "base/identity.h"
#include "base/retention.h"
#include "base/system/text_file.h"
#include "base/text/nearest.h"
#include "base/text/printable.h"
#include "proto/index.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/commands.h"
#include "tools/cli/connection.h"
#include "tools/cli/objects/models.h"
#include "tools/cli/objects/purge_list.h"
#include "tools/cli/objects/purge_names.h"
#include "tools/cli/objects/purge_run.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr size_t kNameListBytesMax = size_t{16} << 20;
constexpr size_t kUnmatchedLinesShown = 20;

struct PurgeArguments {
  std::string ns, model, session, cache_salt, session_file, cache_salt_file;
  bool overwrite = false;
  bool yes = false;
  bool list = false;

  bool by_session() const { return !session.empty() || !session_file.empty(); }
  bool by_salt() const { return !cache_salt.empty() || !cache_salt_file.empty(); }
  std::string file() const { return session_file + cache_salt_file; }  // at most one is given
};

/// As the vLLM adapters shorten a session id that is no tag.
std::string session_tag_of(const std::string& session) {
  Retention tagged;
  tagged.session = session;
  if (tagged.validate().ok()) return session;
  return sha256(session).hex().substr(0, kRetentionSessionBytesMax);
}

std::string purge_question(const Globals& globals, const PurgeArguments& arguments, size_t names) {
  std::string what = "all objects and index entries";
  if (!arguments.session.empty()) what = "session \"" + printable(arguments.session) + "\"";
  if (!arguments.cache_salt.empty()) what = "the objects of this cache_salt";
  if (!arguments.file().empty()) {
    what = "the objects of " + human_count(names) + (arguments.by_salt() ? " salts" : " sessions");
  }
  if (!arguments.ns.empty()) what += " in namespace \"" + printable(arguments.ns) + "\"";
  if (!arguments.model.empty()) what += " of model \"" + printable(arguments.model) + "\"";
  return "Erase " + what + " of tenant \"" + printable(globals.tenant) +
         "\" on all nodes, pinned ones too?";
}

/// A mistyped name must not look like a purge that has worked. The purge runs all the same, because
/// an index service or a node that is away may have the name.
bool knows_selection(const Globals& globals, const std::string& ns, NodeRound round) {
  std::vector<std::string> names;
  for (const auto& each : list_namespaces(globals, &round)) names.push_back(each.name());
  if (round.all_failed() || (ns.empty() ? !names.empty() : std::ranges::count(names, ns) > 0))
    return true;
  const std::string what = ns.empty() ? "a namespace" : "the namespace \"" + ns + "\"";
  std::fprintf(stderr, "terrace purge: no node has %s of tenant \"%s\"%s\n",
               printable(what).c_str(), printable(globals.tenant).c_str(),
               ns.empty() ? "" : printable(did_you_mean(ns, names)).c_str());
  return false;
}

proto::IndexPurgeReply purge_indexes(const Globals& globals, const Purge& purge,
                                     PurgeOutcome* outcome) {
  proto::IndexPurgeRequest request;
  request.mutable_scope()->set_tenant(purge.tenant);
  request.mutable_scope()->set_owner(purge.ns);
  request.set_overwrite(purge.overwrite);
  const auto call = [&](const std::string& service) -> StatusOr<proto::IndexPurgeReply> {
    // To overwrite, the service writes all its entries anew.
    TERRACE_ASSIGN_OR_RETURN(const AdminCall begun,
                             begin_admin_call(globals, service, purge.overwrite));
    const WaitNotice notice("index service " + service);
    proto::IndexPurgeReply reply;
    TERRACE_RETURN_IF_ERROR(status_of_call(
        proto::Index::NewStub(begun.channel)->Purge(begun.context.get(), request, &reply), service,
        "index service"));
    return reply;
  };
  NodeRound round(globals,
                  std::vector(outcome->index_services.begin(), outcome->index_services.end()));
  proto::IndexPurgeReply total;
  for (const auto& [service, reply] : round.ask<proto::IndexPurgeReply>(call)) {
    total.set_removed(total.removed() + reply.removed());
    total.set_unowned_scopes(total.unowned_scopes() + reply.unowned_scopes());
  }
  for (const auto& [service, failure] : round.failures()) {
    outcome->unconfirmed.emplace("index service " + service, failure);
  }
  return total;
}

void print_purged(const PurgeOutcome& outcome, const proto::IndexPurgeReply& index,
                  bool overwrite) {
  std::printf("%s objects erased (%s) on %s nodes, %s in the shared tier, %s index entries\n",
              human_count(outcome.objects).c_str(), human_bytes(outcome.bytes).c_str(),
              human_count(outcome.confirmed.size()).c_str(),
              human_count(outcome.shared_objects).c_str(), human_count(index.removed()).c_str());
  if (overwrite)
    std::printf("%s of nvme overwritten\n", human_bytes(outcome.overwritten_bytes).c_str());
  if (index.unowned_scopes() == 0) return;
  std::printf(
      "%s scopes of the index name no namespace, and stay; a purge of the tenant removes them\n",
      human_count(index.unowned_scopes()).c_str());
}

/// Without those of runs, which a purge of their blocks includes. `wanted` becomes the full name.
StatusOr<std::vector<std::string>> namespaces_of_model(const Globals& globals, std::string* wanted,
                                                       NodeRound round) {
  const auto listed = list_namespaces(globals, &round);
  if (round.all_failed()) return round.failures().begin()->second;
  TERRACE_ASSIGN_OR_RETURN(const StoredModel model, find_model(models_of(listed), *wanted));
  *wanted = model.full_name();
  std::vector<std::string> names = model.namespaces;
  std::erase_if(names, [&](const std::string& name) {
    const auto fingerprint =
        parse_fingerprint(std::ranges::find(listed, name, [](const auto& each) {
                            return each.name();
                          })->fingerprint());
    return fingerprint.ok() && fingerprint->engine_layout.starts_with("runs of ") &&
           std::ranges::count(model.namespaces, name.substr(0, name.rfind("-runs-"))) > 0 &&
           name.find("-runs-") != std::string::npos;
  });
  return names;
}

/// One empty name if the purge selects by neither session nor salt.
StatusOr<std::vector<ListedName>> names_to_purge(const PurgeArguments& arguments) {
  if (const std::string path = arguments.file(); !path.empty()) {
    const StatusOr<std::string> text = read_text_file(path, kNameListBytesMax);
    return text.ok() ? parse_name_list(*text, path)
                     : error(StatusCode::kInvalidArgument, text.status().message());
  }
  const std::string name = arguments.session + arguments.cache_salt;
  if (without_white_ends(name) == name) return std::vector<ListedName>{{1, {name}}};
  const std::string option = arguments.by_salt() ? "--cache-salt" : "--session";
  return error(StatusCode::kInvalidArgument,
               option + " begins or ends with white space, such as the line end of a list: give " +
                   "the list to " + option + "-file, where quotes keep white space");
}

std::vector<Purge> selections_of(const Globals& globals, const PurgeArguments& arguments,
                                 const std::vector<std::string>& namespaces,
                                 const ListedName& name) {
  std::vector<Purge> selections;
  for (const std::string& ns : namespaces) {
    for (const std::string& reading : name.readings) {
      selections.push_back({.tenant = globals.tenant,
                            .ns = ns,
                            .session = arguments.by_session() ? session_tag_of(reading) : "",
                            .salt_tag = arguments.by_salt() ? salt_tag_of(reading) : 0,
                            .overwrite = arguments.overwrite});
    }
  }
  return selections;
}

/// A salt is a secret, so the message names only its line.
void warn_of_unmatched(const Globals& globals, const PurgeArguments& arguments,
                       const std::vector<uint64_t>& lines, size_t names) {
  std::string which = arguments.by_salt() ? "this cache_salt" : "this session";
  if (!arguments.file().empty()) {
    which = human_count(lines.size()) + " of the " + human_count(names) + " names in " +
            arguments.file() + " (line";
    for (size_t i = 0; i < std::min(lines.size(), kUnmatchedLinesShown); ++i) {
      which += (i == 0 ? " " : ", ") + std::to_string(lines[i]);
    }
    which += lines.size() > kUnmatchedLinesShown ? ", ...)" : ")";
  }
  std::fprintf(stderr,
               "terrace purge: no object of tenant \"%s\" matches %s: check the spelling and the "
               "tenant, unless the objects were evicted or purged before\n",
               printable(globals.tenant).c_str(), printable(which).c_str());
}

/// Index entries have neither a session nor a salt.
proto::IndexPurgeReply purge_index_entries(const Globals& globals,
                                           const std::vector<Purge>& selections,
                                           PurgeOutcome* outcome) {
  proto::IndexPurgeReply total;
  for (const Purge& purge : selections) {
    if (!purge.session.empty() || purge.salt_tag != 0) continue;
    const proto::IndexPurgeReply its = purge_indexes(globals, purge, outcome);
    total.set_removed(total.removed() + its.removed());
    total.set_unowned_scopes(its.unowned_scopes());
  }
  return total;
}

int run_purge_command(PurgeArguments arguments, const Globals& globals) {
  const auto refuse = [&](StatusCode code, const std::string& why) {
    return report_failure(globals, "purge", error(code, why));
  };
  if (globals.scope == Scope::named) {
    return refuse(
        StatusCode::kInvalidArgument,
        "a purge reaches all members of a cluster: leave out --scope, or use terrace clear");
  }
  if (const Status usable = client_config(globals).status(); !usable.ok()) {
    return report_failure(globals, "purge", usable);
  }
  if (arguments.list) return list_purges(globals);
  const StatusOr<std::vector<ListedName>> names = names_to_purge(arguments);
  if (!names.ok()) return report_failure(globals, "purge", names.status());
  const NodeRound round(globals, Scope::cluster);
  StatusOr<std::vector<std::string>> namespaces = std::vector{arguments.ns};
  if (!arguments.model.empty()) namespaces = namespaces_of_model(globals, &arguments.model, round);
  if (!namespaces.ok()) return report_failure(globals, "purge", namespaces.status());
  const bool known = !arguments.model.empty() || knows_selection(globals, arguments.ns, round);
  if (!arguments.yes && !user_agrees(globals, purge_question(globals, arguments, names->size()))) {
    return refuse(StatusCode::kAborted, "nothing was erased: answer y, or --yes");
  }
  std::vector<Purge> selections;
  for (const ListedName& name : *names) {
    for (Purge& each : selections_of(globals, arguments, *namespaces, name)) {
      selections.push_back(std::move(each));
    }
  }
  StatusOr<PurgeOutcome> done = run_purges(globals, selections, round);
  if (!done.ok()) return report_failure(globals, "purge", done.status());
  PurgeOutcome& outcome = *done;
  const proto::IndexPurgeReply index = purge_index_entries(globals, selections, &outcome);
  std::vector<uint64_t> lines;
  Json unmatched = Json::array();
  for (const ListedName& name : *names) {
    const auto matched = [&](const Purge& each) { return outcome.matched.contains(each); };
    if (name.readings[0].empty() || outcome.confirmed.empty() ||
        std::ranges::any_of(selections_of(globals, arguments, *namespaces, name), matched)) {
      continue;
    }
    unmatched.push_back(lines.emplace_back(name.line));
  }
  if (!lines.empty()) warn_of_unmatched(globals, arguments, lines, names->size());
  if (!globals.json && !outcome.confirmed.empty()) {
    print_purged(outcome, index, arguments.overwrite);
  }
  return finish_purge(
      globals, "purge", outcome,
      {{"tenant", globals.tenant},
       {"unmatched_lines", unmatched},
       {"namespace", arguments.ns},
       {"model", arguments.model},
       {"known", known},
       {"objects", outcome.objects},
       {"bytes", outcome.bytes},
       {"shared_objects", outcome.shared_objects},
       {"overwritten_bytes", outcome.overwritten_bytes},
       {"index_entries", index.removed()},
       {"unowned_scopes", index.unowned_scopes()},
       {"confirmed", std::vector(outcome.confirmed.begin(), outcome.confirmed.end())}});
}
}  // namespace

void add_purge(Command app, Invocation* invocation) {
  const Command command = app.add_command(
      "purge", "Erase a tenant, model, namespace, session or cache_salt everywhere");
  auto arguments = std::make_shared<PurgeArguments>();
  const Option ns =
      command.add_option("--namespace", &arguments->ns, "Erase only this namespace of --tenant");
  const Option model =
      command
          .add_option("--model", &arguments->model,
                      "Erase only this model, by its name or checkpoint in terrace ls --models")
          .excludes(ns);
  const Option session = command.add_option("--session", &arguments->session,
                                            "Erase only the objects that this session has stored");
  const Option salt = command
                          .add_option("--cache-salt", &arguments->cache_salt,
                                      "Erase only the objects of requests with this cache_salt")
                          .excludes(session);
  const Option sessions = command
                              .add_option("--session-file", &arguments->session_file,
                                          "The same as --session, for each line of this file")
                              .excludes(session)
                              .excludes(salt);
  const Option salts = command
                           .add_option("--cache-salt-file", &arguments->cache_salt_file,
                                       "The same as --cache-salt, for each line of this file")
                           .excludes(session)
                           .excludes(salt)
                           .excludes(sessions);
  const Option overwrite =
      command.add_flag("--overwrite", &arguments->overwrite,
                       "Also write zeros over the erased bytes, and over all free DRAM and NVMe");
  command.add_flag("--yes", &arguments->yes, "Do not ask for confirmation");
  const Option list =
      command.add_flag("--list", &arguments->list,
                       "Erase nothing, but show the tenant's pending and finished purges");
  for (const Option& other : {ns, model, session, salt, sessions, salts, overwrite}) {
    list.excludes(other);
  }
  command.footer(examples(
      "  terrace purge --tenant acme --overwrite\n"
      "  terrace purge --model step-1200\n"
      "  terrace purge --namespace llama-8b\n"
      "  terrace purge --session 7d0c9a52 --yes --json\n"
      "  terrace purge --cache-salt-file salts.txt --overwrite\n"
      "  terrace purge --list\n"
      "Exit code 0: no node serves any of it again. Otherwise the command names the servers that "
      "have not confirmed. With --list, 1: a purge is pending.\n"));
  command.when_chosen([=] {
    // An unset variable of a script must not select the whole tenant.
    if ((ns.given() && arguments->ns.empty()) || (model.given() && arguments->model.empty()) ||
        ((session.given() || sessions.given()) && !arguments->by_session()) ||
        ((salt.given() || salts.given()) && !arguments->by_salt())) {
      command.refuse(
          "--model, --namespace, --session and --cache-salt must not be empty, nor their files");
    }
    invocation->run = [arguments](const Globals& globals) {
      return run_purge_command(*arguments, globals);
    };
  });
}
}  // namespace terrace
