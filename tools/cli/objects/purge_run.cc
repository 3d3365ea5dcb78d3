#include "tools/cli/objects/purge_run.h"

#include <algorithm>
#include <cstdio>
#include <iostream>
#include <optional>

#include "base/purge/purge_rules.h"
#include "base/text/printable.h"
#include "proto/cluster_messages.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/child_process.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr milliseconds kPurgePollFirst{10};
constexpr milliseconds kPurgePollMax{500};
/// A purge gets a new number if another one of its tenant has overtaken it on a node.
constexpr int kPurgeNumbersMax = 20;
constexpr char kControllerName[] = "controller";

class PurgeRun {
 public:
  PurgeRun(const Globals& globals, Purge selection, const NodeRound& round)
      : globals_(globals), purge_(std::move(selection)), nodes_(round.nodes()) {
    outcome_.unconfirmed = round.failures();
  }

  PurgeOutcome run() {
    bool overtaken = true;
    for (int attempt = 0; overtaken && attempt < kPurgeNumbersMax; ++attempt) {
      choose_number();
      overtaken = !await_nodes();
      for (const auto& [node, reply] : latest_) add_counts(reply, overtaken);
    }
    for (const auto& [node, reply] : latest_) {
      if (!overtaken) outcome_.confirmed.insert(node);
      if (overtaken) give_up(node, "other purges of the tenant keep overtaking this one");
    }
    return outcome_;
  }

 private:
  using Replies = std::vector<std::pair<std::string, proto::PurgeReply>>;

  Replies ask(std::vector<std::string> nodes, const proto::PurgeRequest& request) {
    std::erase_if(nodes, [this](const auto& node) { return outcome_.unconfirmed.contains(node); });
    NodeRound round(globals_, std::move(nodes));
    Replies replies = round.ask<proto::PurgeReply>([&](const std::string& node) {
      return admin_call<proto::TierAdmin>(globals_, node, request, &proto::TierAdmin::Stub::Purge);
    });
    for (const auto& [node, failure] : round.failures()) {
      outcome_.unconfirmed.emplace(node, failure);
      latest_.erase(node);
    }
    return replies;
  }

  void give_up(const std::string& who, const std::string& why) {
    const std::string name = who == kControllerName ? "" : "node " + who + ": ";
    outcome_.unconfirmed.emplace(who, error(StatusCode::kUnavailable, name + why));
  }

  /// A node gets the tenant's earlier purges with this one, because its stamp stands for them all.
  void choose_number() {
    proto::PurgeRequest request;
    request.set_tenant(purge_.tenant);
    uint64_t highest = purge_.number;
    for (const auto& [node, reply] : ask(nodes_, request)) {
      const StatusOr<PurgeLog> its = PurgeLog::decode(reply.purges());
      if (its.ok()) earlier_.merge(*its);
      if (!its.ok()) give_up(node, its.status().message());
      highest = std::max(highest, reply.stamp());
    }
    purge_.number = next_purge_number(highest, unix_seconds());
    latest_.clear();
    failing_since_.clear();
    holders_.reset();
  }

  /// False: the purge needs a higher number.
  bool await_nodes() {
    Progress bar("purge", nodes_.size(), !globals_.json);
    for (milliseconds pause = kPurgePollFirst;; pause = std::min(2 * pause, kPurgePollMax)) {
      proto::PurgeRequest request;
      request.set_tenant(purge_.tenant);
      request.set_watched(PurgeLog(purge_).encode());
      const std::vector<std::string> open = open_nodes();
      if (open.empty()) break;
      const auto is_new = [this](const std::string& node) { return !latest_.contains(node); };
      if (std::ranges::any_of(open, is_new)) request.set_purges(earlier_.encode());
      for (const auto& [node, reply] : ask(open, request)) take(node, reply);
      if (std::ranges::any_of(latest_, [](const auto& each) { return each.second.overtaken(); })) {
        return false;
      }
      bar.show(nodes_.size() - open.size(), "waits for " + open.front());
      if (!open_nodes().empty()) pause_for(pause);
    }
    check_holders();
    return true;
  }

  bool awaits_controller(const proto::PurgeReply& reply) const {
    return reply.joins() && !holders_ && !outcome_.unconfirmed.contains(kControllerName);
  }

  std::vector<std::string> open_nodes() const {
    std::vector<std::string> open;
    for (const std::string& node : nodes_) {
      if (outcome_.unconfirmed.contains(node)) continue;
      const auto found = latest_.find(node);
      if (found == latest_.end() || awaits_controller(found->second) ||
          found->second.stage() != static_cast<uint32_t>(PurgeStage::done)) {
        open.push_back(node);
      }
    }
    return open;
  }

  /// Whether `failure` has not been empty for --timeout-ms.
  bool persists(const std::string& who, const std::string& failure) {
    if (failure.empty()) {
      failing_since_.erase(who);
      return false;
    }
    const Nanos since = failing_since_.try_emplace(who, clock_.now()).first->second;
    return clock_.now() - since >= milliseconds(globals_.timeout_ms);
  }

  void take(const std::string& node, const proto::PurgeReply& reply) {
    latest_[node] = reply;
    if (reply.has_index()) outcome_.index_services.insert(node);
    if (!reply.index_endpoint().empty()) outcome_.index_services.insert(reply.index_endpoint());
    if (reply.has_holders() && !holders_) add_holders(reply.holders());
    const std::string& unstored = reply.controller_failure();
    if (awaits_controller(reply) && !unstored.empty() && persists(kControllerName, unstored)) {
      give_up(kControllerName, unstored + "; only it knows which other nodes have objects");
    }
    if (!persists(node, reply.failure())) return;
    give_up(node, reply.failure());
    latest_.erase(node);
  }

  void add_holders(const proto::ClusterView& message) {
    StatusOr<ClusterView> view = unpack_cluster_view(message);
    if (!view.ok()) return give_up(kControllerName, view.status().message());
    holders_ = std::move(view->members);
    std::set<std::string> known(nodes_.begin(), nodes_.end());
    for (const ClusterMember& member : *holders_) {
      if (known.insert(member.endpoint).second) nodes_.push_back(member.endpoint);
    }
  }

  /// Another node may have taken the address of a holder.
  void check_holders() {
    if (!holders_) return;
    std::set<std::string> names;
    for (const auto& [node, reply] : latest_) names.insert(reply.node_id());
    for (const ClusterMember& member : *holders_) {
      if (names.contains(member.name)) continue;
      give_up(member.endpoint, "another node answers there");
      latest_.erase(member.endpoint);
      if (member.state != NodeState::gone) continue;
      Status& why = outcome_.unconfirmed.at(member.endpoint);
      why = error(why.code(),
                  why.message() + "; if it never returns: terrace cluster remove " + member.name);
    }
  }

  void add_counts(const proto::PurgeReply& reply, bool repeats) {
    outcome_.objects += reply.objects();
    outcome_.bytes += reply.bytes();
    outcome_.shared_objects += reply.shared_objects();
    outcome_.overwritten_bytes += reply.overwritten_bytes();
    if (!repeats) outcome_.pinned += reply.pinned();
  }

  const Globals& globals_;
  const SystemClock clock_;
  Purge purge_;
  PurgeLog earlier_;
  std::vector<std::string> nodes_;
  // Of the present number.
  std::map<std::string, proto::PurgeReply> latest_;  // of the nodes that have not failed
  std::map<std::string, Nanos> failing_since_;
  std::optional<std::vector<ClusterMember>> holders_;
  PurgeOutcome outcome_;
};
}  // namespace

StatusOr<PurgeOutcome> run_purge(const Globals& globals, Purge selection, const NodeRound& round) {
  selection.number = 1;
  TERRACE_RETURN_IF_ERROR(selection.validate());
  return PurgeRun(globals, std::move(selection), round).run();
}

int finish_purge(const Globals& globals, const std::string& command, const PurgeOutcome& outcome,
                 const Json& result, int code) {
  Json out = {{"command", command}, {"ok", code == kExitOk && outcome.unconfirmed.empty()}};
  out.update(result);
  Json failed = Json::array();
  std::fflush(stdout);
  for (const auto& [who, failure] : outcome.unconfirmed) {
    code = std::max(
        code, globals.json ? exit_code_of(failure) : report_failure(globals, command, failure));
    failed.push_back({{"node", who}, {"error", json_of(failure)}});
  }
  if (!outcome.unconfirmed.empty()) {
    out["error"] = json_of(outcome.unconfirmed.begin()->second);
    out["failed_nodes"] = failed;
  }
  if (globals.json) {
    print_json(out);
  } else if (!outcome.unconfirmed.empty()) {
    std::string names;
    for (const auto& each : outcome.unconfirmed) names += (names.empty() ? "" : ", ") + each.first;
    std::fprintf(stderr,
                 "terrace %s: incomplete: not confirmed by %s. Run it again when they answer\n",
                 command.c_str(), printable(names).c_str());
  }
  return code;
}

bool user_agrees(const Globals& globals, const std::string& question) {
  if (globals.json) return false;
  std::printf("%s [y/N] ", question.c_str());
  std::fflush(stdout);
  std::string answer;
  std::getline(std::cin, answer);
  return answer == "y" || answer == "yes";
}
}  // namespace terrace
