#include "tools/cli/objects/purge_run.h"

#include <algorithm>
#include <cstdio>
#include <iostream>
#include <optional>
#include <span>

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
constexpr milliseconds kProposalPause{100};  // after a failure
/// A purge gets a new number if another one of its tenant has overtaken it on a node.
constexpr int kPurgeNumbersMax = 20;
/// So many purges share a number. They must be few beside a full log, which drops whole numbers.
constexpr size_t kPurgesAtOnceMax = 500;
/// A node's link to the controller may have failed since its last heartbeat.
constexpr size_t kRelaysTriedMin = 2;
constexpr char kControllerName[] = "controller";

class PurgeRun {
 public:
  PurgeRun(const Globals& globals, const NodeRound& round)
      : globals_(globals), nodes_(round.nodes()) {
    outcome_.unconfirmed = round.failures();
  }

  PurgeOutcome run(std::span<const Purge> selections) {
    Progress bar("purge", selections.size(), !globals_.json);
    for (size_t first = 0; first < selections.size(); first += kPurgesAtOnceMax) {
      const size_t count = std::min(kPurgesAtOnceMax, selections.size() - first);
      batch_ = selections.subspan(first, count);
      more_follow_ = first + count < selections.size();
      run_batch([&](const std::string& node) { bar.show(first, "waits for " + node); });
    }
    for (const auto& [node, reply] : latest_) {
      if (!outcome_.unconfirmed.contains(node)) outcome_.confirmed.insert(node);
    }
    if (!unowned_folder_.empty()) report_unowned_folder();
    return outcome_;
  }

 private:
  using Replies = std::vector<std::pair<std::string, proto::PurgeReply>>;
  using ShowWait = std::function<void(const std::string& node)>;

  void run_batch(const ShowWait& show) {
    bool overtaken = true;
    for (int attempt = 0; overtaken && attempt < kPurgeNumbersMax; ++attempt) {
      choose_number();
      overtaken = !await_nodes(show);
      for (const auto& [node, reply] : latest_) add_counts(reply, overtaken);
    }
    if (!overtaken) return;
    for (const auto& [node, reply] : latest_) {
      give_up(node, "other purges of the tenant keep overtaking this one");
    }
  }

  /// No node can serve such copies, so only their bytes matter.
  void report_unowned_folder() {
    const std::string why =
        "the folder " + unowned_folder_ +
        " of the shared tier may have selected objects, but an earlier release wrote it without a "
        "record of its tenant: start an engine with its model once, or delete the folder, which "
        "may be another tenant's cache";
    if (batch_.front().overwrite) {
      outcome_.unconfirmed.emplace("shared tier", error(StatusCode::kFailedPrecondition, why));
    } else {
      std::fprintf(stderr, "terrace: %s\n", printable(why).c_str());
    }
  }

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

  /// What the nodes know of the tenant's purges.
  struct Survey {
    uint64_t highest = 0;            // number or stamp
    std::vector<std::string> nodes;  // first those that have heard their controller last
    bool all_join = true;            // a cluster with a controller
  };

  /// A node gets the tenant's earlier purges with new ones, because its stamp stands for them all.
  /// If all nodes have the same purges, none needs them.
  Survey survey_nodes() {
    proto::PurgeRequest request;
    request.set_tenant(batch_.front().tenant);
    request.set_brief(true);
    Survey survey;
    std::set<uint64_t> digests;
    bool unknown = false;  // a node of an earlier release gives no digest
    Replies replies = ask(nodes_, request);
    std::ranges::stable_sort(replies, {}, [](const auto& each) {
      return each.second.has_controller_silence_ms() ? each.second.controller_silence_ms()
                                                     : UINT64_MAX;
    });
    for (const auto& [node, reply] : replies) {
      survey.highest = std::max(survey.highest, reply.stamp());
      survey.nodes.push_back(node);
      survey.all_join &= reply.joins();
      digests.insert(reply.digest());
      unknown |= !reply.has_digest();
    }
    earlier_.reset();
    levelled_.clear();
    if (digests.size() <= 1 && !unknown) {
      levelled_.insert(survey.nodes.begin(), survey.nodes.end());
    } else if (survey.all_join) {
      // The node with the highest number may have failed since.
      survey.highest = earlier_purges().newest(batch_.front().tenant);
    }
    return survey;
  }

  void choose_number() {
    const Survey survey = survey_nodes();
    latest_.clear();
    failing_since_.clear();
    holders_.reset();
    from_controller_ = {};
    set_number(next_purge_number(std::max(number_, survey.highest), unix_seconds()));
    if (!survey.all_join || survey.nodes.empty()) return;
    if (!outcome_.unconfirmed.contains(kControllerName) && await_controller(survey)) return;
    set_number(unordered_purge_number(survey.highest));
  }

  void set_number(uint64_t number) {
    number_ = number;
    watched_ = {};
    for (Purge purge : batch_) {
      purge.number = number;
      watched_.merge(PurgeLog(purge));
    }
  }

  /// Lets the controller store the purges before any node gets them, so that all nodes get a
  /// tenant's purges in one order. False: the command has given the controller up.
  bool await_controller(const Survey& survey) {
    const Nanos begun = clock_.now();
    for (size_t failures = 0;; ++failures) {
      const Status stored = propose(survey.nodes[failures % survey.nodes.size()], survey.highest);
      // A node or a controller of 0.4.0 takes the purges in any order.
      if (stored.ok() || stored.code() == StatusCode::kUnimplemented) return true;
      const bool has_tried_enough = failures + 1 >= std::min(survey.nodes.size(), kRelaysTriedMin);
      if (has_tried_enough && clock_.now() - begun >= milliseconds(globals_.timeout_ms)) {
        give_up_controller("the controller has not stored the purge (" + stored.message() + ")");
        return false;
      }
      pause_for(kProposalPause);
    }
  }

  /// Raises the number until the controller accepts it. Each refusal means that it has accepted the
  /// purges of another command.
  Status propose(const std::string& node, uint64_t after) {
    while (true) {
      proto::PurgeProposal request;
      request.set_tenant(batch_.front().tenant);
      request.set_purges(watched_.encode());
      request.set_after(after);
      TERRACE_ASSIGN_OR_RETURN(
          const proto::PurgeProposalReply reply,
          admin_call<proto::TierAdmin>(globals_, node, request,
                                       &proto::TierAdmin::Stub::ProposePurges));
      if (reply.accepted()) {
        TERRACE_ASSIGN_OR_RETURN(from_controller_, PurgeLog::decode(reply.purges()));
        return ok_status();
      }
      set_number(next_purge_number(reply.highest(), unix_seconds()));
    }
  }

  void give_up_controller(const std::string& why) {
    give_up(kControllerName, why + "; only it knows which other nodes have objects");
  }

  const PurgeLog& earlier_purges() {
    if (earlier_) return *earlier_;
    proto::PurgeRequest request;
    request.set_tenant(batch_.front().tenant);
    PurgeLog all;
    for (const auto& [node, reply] : ask(nodes_, request)) {
      const StatusOr<PurgeLog> its = PurgeLog::decode(reply.purges(), {&all});
      if (its.ok()) all.merge(*its);
      if (!its.ok()) give_up(node, its.status().message());
    }
    return earlier_.emplace(std::move(all));
  }

  /// False: the purges need a higher number.
  bool await_nodes(const ShowWait& show) {
    for (milliseconds pause = kPurgePollFirst;; pause = std::min(2 * pause, kPurgePollMax)) {
      proto::PurgeRequest request;
      request.set_tenant(batch_.front().tenant);
      request.set_watched(watched_.encode());
      request.set_more_follow(more_follow_);
      const std::vector<std::string> open = open_nodes();
      if (open.empty()) break;
      bool needs_earlier = false;
      for (const std::string& node : open) needs_earlier |= levelled_.insert(node).second;
      PurgeLog before = from_controller_;
      if (needs_earlier) before.merge(earlier_purges());
      request.set_purges(before.encode());
      for (const auto& [node, reply] : ask(open, request)) take(node, reply);
      if (std::ranges::any_of(latest_, [](const auto& each) { return each.second.overtaken(); })) {
        return false;
      }
      show(open.front());
      if (!open_nodes().empty()) pause_for(pause);
    }
    check_holders();
    return true;
  }

  bool awaits_controller(const proto::PurgeReply& reply) const {
    return reply.joins() && !holders_ && !outcome_.unconfirmed.contains(kControllerName);
  }

  std::vector<std::string> open_nodes() const {
    const PurgeStage enough = more_follow_ ? PurgeStage::overwriting : PurgeStage::done;
    std::vector<std::string> open;
    for (const std::string& node : nodes_) {
      if (outcome_.unconfirmed.contains(node)) continue;
      const auto found = latest_.find(node);
      if (found == latest_.end() || awaits_controller(found->second) ||
          found->second.stage() < static_cast<uint32_t>(enough)) {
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
      give_up_controller(unstored);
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
    if (!reply.unowned_folder().empty()) unowned_folder_ = reply.unowned_folder();
    int index = 0;
    for (Purge purge : watched_.purges()) {
      // A node of an earlier release counts only for the first purge.
      const bool unknown = index > 0 && reply.matches().empty();
      const uint64_t matches = index < reply.matches_size()
                                   ? reply.matches(index)
                                   : reply.objects() + reply.shared_objects();
      ++index;
      purge.number = 0;
      if (unknown || matches > 0) outcome_.matched.insert(purge);
    }
  }

  const Globals& globals_;
  const SystemClock clock_;
  std::vector<std::string> nodes_;
  std::span<const Purge> batch_;
  bool more_follow_ = false;
  uint64_t number_ = 0;
  std::string unowned_folder_;
  // Of the present number.
  PurgeLog watched_;
  std::optional<PurgeLog> earlier_;                  // of all nodes
  PurgeLog from_controller_;                         // those that follow them
  std::set<std::string> levelled_;                   // the nodes that have the earlier purges
  std::map<std::string, proto::PurgeReply> latest_;  // of the nodes that have not failed
  std::map<std::string, Nanos> failing_since_;
  std::optional<std::vector<ClusterMember>> holders_;
  PurgeOutcome outcome_;
};
}  // namespace

StatusOr<PurgeOutcome> run_purges(const Globals& globals, const std::vector<Purge>& selections,
                                  const NodeRound& round) {
  for (Purge selection : selections) {
    selection.number = 1;
    TERRACE_RETURN_IF_ERROR(selection.validate());
  }
  return PurgeRun(globals, round).run(selections);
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
