// `terrace cluster token`: adds a tenant, and rotates or revokes a token, in the folder of a
// cluster and in the running cluster.
#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <filesystem>
#include <map>
#include <memory>
#include <optional>

#include "base/system/text_file.h"
#include "base/text/nearest.h"
#include "base/text/printable.h"
#include "client/session/access.h"
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/cluster/cluster_folder.h"
#include "tools/cli/cluster/controller_calls.h"
#include "tools/cli/cluster/hosts.h"
#include "tools/cli/cluster/token_tables.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr char kNodesTokenFile[] = "controller.token";
/// After the name of a token's file: the controller may have tokens of this tenant.
constexpr char kPublishedMark[] = ".published";
constexpr int64_t kPublishTimeoutMs = 3000;

struct TokenArguments {
  std::string tenant;
  std::string directory = "terrace-cluster";
  bool admin = false;
  bool nodes = false;
  bool old = false;
};

/// One change of the tokens in a cluster's folder. Paths are those in the folder.
class TokenChange {
 public:
  TokenChange(Globals globals, TokenArguments arguments)
      : globals_(std::move(globals)), arguments_(std::move(arguments)) {}

  Status read() {
    std::error_code problem;
    const std::string folder = std::filesystem::absolute(arguments_.directory, problem).string();
    if (!std::filesystem::exists(folder + "/" + kSettingsFile, problem)) {
      return wrong(folder +
                   " holds no cluster: name the folder of `terrace cluster init` in --directory");
    }
    TERRACE_ASSIGN_OR_RETURN(plan_, read_cluster(folder));
    if (arguments_.admin || arguments_.nodes) {
      file_ = arguments_.admin ? "admin.token" : kNodesTokenFile;
    } else {
      TERRACE_RETURN_IF_ERROR(check_tenant_name(arguments_.tenant));
      file_ = "engines/" + arguments_.tenant + ".token";
    }
    for (std::filesystem::recursive_directory_iterator file(folder + "/hosts", problem), end;
         !problem && file != end; file.increment(problem)) {
      if (file->path().extension() != ".toml") continue;
      TERRACE_ASSIGN_OR_RETURN(configs_[file->path().string().substr(folder.size() + 1)],
                               read_text_file(file->path(), kClusterFileBytesMax));
    }
    return problem ? errno_status(problem.value(), "list " + folder + "/hosts") : ok_status();
  }

  Status add() {
    if (exists(file_)) {
      return error(StatusCode::kAlreadyExists,
                   "tenant " + arguments_.tenant + " has the token " + path(file_) +
                       ": `terrace cluster token rotate` makes a new one");
    }
    const std::string token = new_token();
    for (const auto& [name, text] : configs_) {
      if (!is_controller(name)) {
        change(name,
               text + (text.ends_with('\n') ? "" : "\n") + token_table(arguments_.tenant, token));
      }
    }
    written_.push_back({file_, token + "\n"});
    if (!exists(file_ + kRevokedToken)) {
      TERRACE_ASSIGN_OR_RETURN(std::string settings,
                               read_text_file(path(kSettingsFile), kClusterFileBytesMax));
      if (!settings.ends_with('\n')) settings += '\n';
      written_.push_back({kSettingsFile, settings + "tenants " + arguments_.tenant + "\n"});
    }
    said_ = "Tenant " + arguments_.tenant + " has the token " + path(file_) + ".";
    return write_and_publish(digest_of_token(token));
  }

  Status rotate() {
    TERRACE_ASSIGN_OR_RETURN(const std::string old, token_in(file_));
    if (exists(file_ + kOldToken)) {
      return wrong(path(file_ + kOldToken) + " is still valid: first run " + revoke_old_command());
    }
    const std::string token = new_token();
    const std::string old_digest = digest_of_token(old);
    const std::string new_digest = digest_of_token(token);
    for (const auto& [name, text] : configs_) {
      if (!has_token(text, old_digest)) continue;
      change(name, with_second_token(text, old_digest, new_digest));
      if (!has_token(written_.back().text, new_digest)) return by_hand(name, old_digest);
    }
    for (const auto& [name, text] : configs_) {
      const std::string copy = name.substr(0, name.rfind('/') + 1) + kNodesTokenFile;
      if (arguments_.nodes && name.ends_with("/node.toml")) change(copy, token + "\n", name);
    }
    written_.push_back({file_ + kOldToken, old + "\n"});
    written_.push_back({file_, token + "\n"});
    said_ = "The new token is " + path(file_) +
            ". When all have it, end the old one: " + revoke_old_command();
    return write_and_publish(new_digest);
  }

  Status revoke() {
    if (!arguments_.old && (arguments_.admin || arguments_.nodes)) {
      return wrong("the cluster needs this token: rotate it, and then revoke with --old");
    }
    std::vector<std::string> files;
    if (arguments_.old || exists(file_ + kOldToken)) files.push_back(file_ + kOldToken);
    if (!arguments_.old) files.push_back(file_);
    std::map<std::string, std::string> changed = configs_;
    for (const std::string& file : files) {
      TERRACE_ASSIGN_OR_RETURN(const std::string token, token_in(file));
      const std::string digest = digest_of_token(token);
      for (auto& [name, text] : changed) {
        if (has_token(text, digest)) text = without_token(text, digest);
        if (has_token(text, digest)) return by_hand(name, digest);
      }
      digests_.push_back(digest);
    }
    // No file ends a token that the cluster has. Without a change, the command can be repeated.
    publish(digests_, "");
    if (published_ && !published_->ok() && exists(file_ + kPublishedMark)) {
      return error(StatusCode::kUnavailable,
                   "the token stays valid, so run this again when a controller leads: " +
                       published_->message());
    }
    for (const auto& [name, text] : changed) {
      if (text != configs_.at(name)) change(name, text);
    }
    TERRACE_RETURN_IF_ERROR(replace_files(plan_.folder, written_));
    for (const std::string& file : files) {
      if (std::rename(path(file).c_str(), path(file_ + kRevokedToken).c_str()) != 0) {
        return errno_status(errno, "rename " + path(file));
      }
    }
    said_ =
        "Sessions of the token end within 10 s after a server has the change. Its objects stay "
        "until `terrace purge`.";
    return ok_status();
  }

  void print(const std::string& command) const {
    if (globals_.json) {
      return print_json({{"command", command},
                         {"ok", true},
                         {"token_file", path(file_)},
                         {"revoked_sha256", digests_},
                         {"in_cluster", published_ && published_->ok()},
                         {"next", next_}});
    }
    std::printf("%s\n", printable(said_).c_str());
    if (published_ && published_->ok()) {
      std::printf("The controller has the change, and gives it to all nodes.\n");
    } else if (published_) {
      std::printf("The controller does not have the change, so the nodes need their files: %s\n",
                  printable(published_->message()).c_str());
    }
    for (const std::string& digest : digests_) {
      std::printf("Remove it from files outside the folder too: sha256 = \"%s\"\n", digest.c_str());
    }
    if (next_.empty()) return;
    std::printf(
        "\nNext, in this order. The servers need no restart. This replaces changes that were made "
        "on a host:\n");
    for (const std::string& each : next_) std::printf("  %s\n", printable(each).c_str());
  }

 private:
  static Status wrong(const std::string& why) { return error(StatusCode::kInvalidArgument, why); }
  static bool is_controller(const std::string& name) { return name.ends_with("/controller.toml"); }
  std::string path(const std::string& name) const { return plan_.folder + "/" + name; }
  bool exists(const std::string& name) const {
    std::error_code problem;
    return std::filesystem::exists(path(name), problem);
  }
  Status by_hand(const std::string& name, const std::string& digest) const {
    return wrong(path(name) + " has the digest " + digest +
                 " outside a table [[token]], so nothing was changed: move it into one");
  }
  std::string revoke_old_command() const {
    const std::string whose = arguments_.admin   ? "--admin"
                              : arguments_.nodes ? "--nodes"
                                                 : arguments_.tenant;
    return "terrace cluster token revoke " + whose + " --old";
  }

  Status write_and_publish(const std::string& digest) {
    TERRACE_RETURN_IF_ERROR(replace_files(plan_.folder, written_));
    const bool sent = publish({digest}, arguments_.tenant);
    return sent ? replace_files(plan_.folder, {{file_ + kPublishedMark, ""}}) : ok_status();
  }

  /// Gives a tenant's change to the controller, and returns whether it may have it. A cluster that
  /// does not run yet gets the change by its files. `tenant`: as in TenantRules::tokens.
  bool publish(const std::vector<std::string>& digests, const std::string& tenant) {
    if (arguments_.tenant.empty()) return false;
    TenantRules news;
    for (const std::string& digest : digests) news.tokens[digest] = tenant;
    globals_.tls_ca = path("ca.pem");
    globals_.timeout_ms = std::min(globals_.timeout_ms, kPublishTimeoutMs);
    // During a rotation, the controller may know only one of these.
    for (const std::string& token : {plan_.admin_token, plan_.controller_token}) {
      globals_.token = token;
      StatusOr<ControllerCalls> calls =
          ControllerCalls::open(globals_, {}, endpoint_list(plan_.controllers));
      const StatusOr<LeaderAnswer> found = calls.ok() ? calls->find_leader() : calls.status();
      published_ = found.status();
      if (published_->code() == StatusCode::kUnauthenticated) continue;
      if (!published_->ok()) return false;
      published_ = calls->sync_tenants(found->leader, news).status();
      return published_->code() != StatusCode::kUnimplemented;
    }
    return false;
  }

  StatusOr<std::string> token_in(const std::string& file) const {
    if (exists(file)) return read_token(path(file));
    std::vector<std::string> tenants;
    tenants.reserve(plan_.tenants.size());
    for (const auto& each : plan_.tenants) tenants.push_back(each.first);
    const bool is_known =
        arguments_.tenant.empty() || std::ranges::count(tenants, arguments_.tenant) > 0;
    return error(StatusCode::kNotFound,
                 is_known
                     ? "there is no token " + path(file) + ": it is revoked, or was never rotated"
                     : "the cluster has no tenant " + arguments_.tenant +
                           did_you_mean(arguments_.tenant, tenants));
  }

  /// The host that a configuration advertises, or else the name of its folder.
  std::string host_of(const std::string& name) const {
    constexpr std::string_view kStart = "\nadvertise = \"";
    const std::string& text = configs_.at(name);
    const size_t line = text.find(kStart);
    if (line != std::string::npos) {
      const size_t begin = line + kStart.size();
      const auto host =
          parse_host(text.substr(begin, text.find('"', begin) - begin), kDefaultControlPort);
      if (host.ok())
        return host->host.find(':') == std::string::npos ? host->host : "[" + host->host + "]";
    }
    const size_t begin = name.find('/') + 1;
    return name.substr(begin, name.find('/', begin) - begin);
  }

  /// `config`: of the same host, if `name` is none.
  void change(const std::string& name, std::string text, const std::string& config = {}) {
    written_.push_back({name, std::move(text)});
    if (plan_.in_place) return;
    next_.push_back(
        "scp " + shell_word(path(name)) + " " +
        shell_word("root@" + host_of(config.empty() ? name : config) + ":/etc/terrace/"));
  }

  Globals globals_;
  const TokenArguments arguments_;
  ClusterPlan plan_;
  std::string file_;                            // of the token
  std::map<std::string, std::string> configs_;  // the texts of all hosts, by path
  std::vector<PlannedFile> written_;
  std::vector<std::string> digests_;  // that were revoked
  std::vector<std::string> next_;     // commands
  std::string said_;
  std::optional<Status> published_;  // none: the change is only in the files
};

using TokenAction = Status (TokenChange::*)();

void add_token_action(const Command& token, Invocation* invocation, const std::string& name,
                      const char* help, TokenAction action) {
  const Command command = token.add_command(name, help);
  auto arguments = std::make_shared<TokenArguments>();
  const Option tenant =
      command.add_option("TENANT", &arguments->tenant, "The tenant that owns the token");
  command.add_option("--directory", &arguments->directory, "The cluster's folder").show_default();
  if (action == &TokenChange::add) {
    tenant.required();
  } else {
    const Option admin = command.add_flag("--admin", &arguments->admin, "The administrator's token")
                             .excludes(tenant);
    command.add_flag("--nodes", &arguments->nodes, "The token of the nodes for the controller")
        .excludes(tenant)
        .excludes(admin);
  }
  const bool revokes = action == &TokenChange::revoke;
  if (revokes)
    command.add_flag("--old", &arguments->old, "Revoke only the token from before the rotation");
  command.footer(examples("  terrace cluster token " + name + " acme\n"));
  command.when_chosen([=] {
    if (!tenant.given() && !arguments->admin && !arguments->nodes)
      command.refuse("name a TENANT, --admin or --nodes");
    invocation->run = [=](const Globals& globals) {
      TokenChange change(globals, *arguments);
      Status done = change.read();
      if (done.ok()) done = (change.*action)();
      if (!done.ok()) return report_failure(globals, "cluster token " + name, done);
      change.print("cluster token " + name);
      return kExitOk;
    };
  });
}
}  // namespace

void add_cluster_token(Command cluster, Invocation* invocation) {
  const Command token = cluster.add_command("token", "Add a tenant; rotate or revoke a token");
  token.require_command();
  token.footer(
      examples("  terrace cluster token add acme\n"
               "  terrace cluster token rotate acme\n"
               "  terrace cluster token revoke acme --old\n"));
  add_token_action(token, invocation, "add", "Give a new tenant a token", &TokenChange::add);
  add_token_action(token, invocation, "rotate",
                   "Make a new token; the old one stays valid until revoke --old",
                   &TokenChange::rotate);
  add_token_action(token, invocation, "revoke", "Remove a token, and close its sessions",
                   &TokenChange::revoke);
}
}  // namespace terrace
