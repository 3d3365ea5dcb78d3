// `terrace cluster status`: shows the controllers and each member, as the controller and this
// machine see them, and the faults that clients have with the members.
#include <algorithm>
#include <cstdio>
#include <map>
#include <memory>
#include <optional>
#include <set>

#include "base/text/printable.h"
#include "cluster/certificate_warning.h"
#include "cluster/links/link_faults.h"
#include "proto/cluster_messages.h"
#include "proto/control.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/cluster/controller_calls.h"
#include "tools/cli/connection.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {

/// Clients reconnect, and their sessions must last before they stop reporting a fault.
constexpr Nanos kUptimeOfReportedMin = kFaultReportLifetime + seconds(9);

struct MemberRow {
  std::string endpoint;
  std::optional<ClusterMember> member{};  // none: of a fixed list, or no member
  std::string name{};
  bool reachable = false;
  Status failure{};
  // From the node, or else from its last heartbeat.
  uint64_t used_bytes = 0;
  uint64_t capacity_bytes = 0;
  std::string version{};
  bool lost = false;
  Nanos uptime{0};
  // What clients have reported to the node since it started.
  uint64_t late_loads = 0;
  uint64_t damaged_loads = 0;
  // What the node has counted since it started.
  uint64_t late_saves = 0;
  uint64_t refused_saves = 0;
};

/// Collects what the nodes and controllers say.
class ClusterSurvey {
 public:
  explicit ClusterSurvey(Globals globals) : globals_(std::move(globals)) {}

  /// Errors as ControllerCalls::open().
  Status run(const ControllerArguments& arguments) {
    ask_nodes(node_names(globals_));
    std::string join;
    for (const auto& [node, status] : statuses_) {
      if (!status.ok() || join_option_of(*status).empty()) continue;
      join = join_option_of(*status);
      const StatusOr<ClusterView> view = cluster_view_at(globals_, node);
      if (view.ok() && view->epoch > view_.epoch) {
        view_ = *view;
        view_from_ = node;
      }
    }
    is_cluster_ = !join.empty() || !arguments.list.empty();
    if (is_cluster_) TERRACE_RETURN_IF_ERROR(ask_controllers(arguments, join));
    std::vector<std::string> members;
    for (const ClusterMember& member : view_.members) {
      if (member.state != NodeState::gone) members.push_back(member.endpoint);
    }
    ask_nodes(members);
    open_sessions();
    for (const ClusterMember& member : view_.members) add_row({member.endpoint, member});
    for (const ClusterMember& member : leader_ ? leader_->missing : std::vector<ClusterMember>()) {
      add_row({.endpoint = member.endpoint, .member = member, .lost = true});
    }
    for (const std::string& node : node_names(globals_)) {
      if (!is_listed(node)) add_row({node});
    }
    if (is_cluster_) compare_settings();
    name_common_ends();
    return ok_status();
  }

  /// 0 if all is well, 2 if nothing answers, else 1.
  int print() const {
    if (globals_.json) {
      print_json(as_json());
    } else {
      print_text();
    }
    if (problems_.empty()) return kExitOk;
    const bool any = leader_ || std::ranges::any_of(rows_, &MemberRow::reachable);
    return any ? kExitNo : kExitError;
  }

 private:
  void ask_nodes(std::vector<std::string> nodes) {
    std::erase_if(nodes, [this](const std::string& node) { return statuses_.contains(node); });
    NodeRound round(globals_, std::move(nodes));
    proto::NodeStatusRequest request;
    request.set_link_faults(true);
    const auto ask = [&](const std::string& node) {
      return admin_call<proto::Admin>(globals_, node, request, &proto::Admin::Stub::NodeStatus);
    };
    for (auto& [node, status] : round.ask<proto::NodeStatusReply>(ask)) {
      statuses_.emplace(node, std::move(status));
    }
    for (const auto& [node, failure] : round.failures()) {
      statuses_.emplace(node, name_wrong_server(globals_, failure));
    }
  }

  void open_sessions() {
    std::vector<std::string> nodes;
    for (const auto& [node, status] : statuses_) {
      if (status.ok()) nodes.push_back(node);
    }
    NodeRound round(globals_, std::move(nodes));
    round.ask<bool>([this](const std::string& node) -> StatusOr<bool> {
      TERRACE_RETURN_IF_ERROR(try_data_session(globals_, node));
      return true;
    });
    session_failures_ = round.failures();
    const auto refused = [](const auto& each) {
      return each.second.code() == StatusCode::kPermissionDenied;
    };
    if (std::erase_if(session_failures_, refused) == 0) return;
    std::fprintf(stderr,
                 "terrace cluster status: the data ports are not checked: name the token's tenant "
                 "in --tenant\n");
  }

  Status ask_controllers(const ControllerArguments& arguments, const std::string& join) {
    TERRACE_ASSIGN_OR_RETURN(ControllerCalls calls,
                             ControllerCalls::open(globals_, arguments, join));
    const StatusOr<LeaderAnswer> answer = calls.find_leader();
    controllers_ = calls.answers();
    for (const auto& controller : controllers_) {
      if (!controller.second.ok()) problems_.push_back(controller.second.message());
    }
    if (answer.ok()) {
      leader_ = *answer;
      view_ = answer->view;
      view_from_ = answer->leader;
      const StatusOr<TenantRules> rules = calls.sync_tenants(answer->leader, {});
      has_rules_ = rules.ok() && *rules != TenantRules();
      const std::string end = certificate_warning(answer->certificate_end_s, unix_seconds());
      if (!end.empty()) problems_.push_back("controller " + answer->leader + " " + end);
    } else if (problems_.empty()) {
      problems_.push_back(answer.status().message());
    }
    return ok_status();
  }

  /// Whether a node of --node has a row already, perhaps under another address.
  bool is_listed(const std::string& node) const {
    if (!is_cluster_) return false;
    const StatusOr<proto::NodeStatusReply>& status = statuses_.at(node);
    return std::ranges::any_of(rows_, [&](const MemberRow& row) {
      return row.endpoint == node || (status.ok() && row.name == status->node_id());
    });
  }

  void add_row(MemberRow row) {
    if (row.member) row.name = row.member->name;
    if (leader_ && leader_->nodes.contains(row.name)) {
      const proto::ClusterStatusReply::Node& heard = leader_->nodes.at(row.name);
      row.used_bytes = heard.used_bytes();
      row.capacity_bytes = heard.capacity_bytes();
      row.version = heard.version();
      row.lost = heard.lost();
    }
    const auto asked = statuses_.find(row.endpoint);
    if (asked != statuses_.end()) row.failure = asked->second.status();
    row.reachable = asked != statuses_.end() && asked->second.ok();
    if (row.reachable) take_status(*asked->second, &row);
    if (const auto failed = session_failures_.find(row.endpoint);
        failed != session_failures_.end()) {
      row.reachable = false;
      row.failure =
          error(failed->second.code(), "no session for data: " + failed->second.message());
    }
    if (row.lost) {
      problems_.push_back("node " + row.name + " is lost: start it, or `terrace cluster remove " +
                          row.name + "`");
    }
    if (!row.member) {
      if (!row.reachable) problems_.push_back(row.failure.message());
      if (is_cluster_) {
        problems_.push_back("node " + row.endpoint +
                            " is no member: see its log, or take it out of --node");
      }
    } else if (row.member->state != NodeState::gone) {
      if (!row.reachable) problems_.push_back(row.failure.message());
      if (row.member->state != NodeState::up) {
        problems_.push_back("node " + row.name + " is " + name_of(row.member->state));
      }
    }
    rows_.push_back(std::move(row));
  }

  void take_status(const proto::NodeStatusReply& status, MemberRow* row) {
    if (!row->member) row->name = status.node_id();
    row->version = status.version();
    row->late_loads = counter_of(status, "late_loads");
    row->damaged_loads = counter_of(status, "damaged_loads");
    row->late_saves = counter_of(status, "late_saves");
    row->refused_saves = counter_of(status, "refused_saves");
    for (const std::string& problem : status.problems()) {
      problems_.push_back("node " + row->name + " " + problem);
    }
    for (const proto::LinkFault& message : status.link_faults()) {
      std::optional<LinkFault> fault = unpack_link_fault(message);
      if (!fault) continue;
      if (fault->node.empty()) fault->node = row->name;
      link_faults_.push_back(*std::move(fault));
    }
    row->uptime = milliseconds(status.uptime_ms());
    for (const auto& [setting, digest] : status.settings()) {
      settings_[setting][digest].push_back(row->name);
    }
    if (status.settings().empty()) take_counters_of_earlier_release(status, row->name);
    row->used_bytes = row->capacity_bytes = 0;
    for (const auto& tier : status.tiers()) {
      if (tier.tier() == "shared") continue;
      row->used_bytes += tier.used_bytes();
      row->capacity_bytes += tier.capacity_bytes();
    }
    const auto [first, is_new] = by_boot_.emplace(status.boot_id(), row->endpoint);
    if (!is_new) problems_.push_back(row->endpoint + " is the same node as " + first->second);
  }

  void take_counters_of_earlier_release(const proto::NodeStatusReply& status,
                                        const std::string& name) {
    if (has_rules_) {
      problems_.push_back("node " + name + " ignores the cluster's rules for tenants: upgrade it");
    }
    if (counter_of(status, "slow_links") > 0) {
      problems_.push_back("node " + name + " delivers too slowly: its log names the hosts");
    }
  }

  /// Names the nodes that differ from the largest group.
  void compare_settings() {
    for (const auto& [setting, groups] : settings_) {
      const auto most = std::ranges::max_element(
          groups, {}, [](const auto& group) { return group.second.size(); });
      for (const auto& [digest, names] : groups) {
        if (digest == most->first) continue;
        const std::string more =
            names.size() > 1 ? " and " + human_count(names.size() - 1) + " more" : "";
        problems_.push_back("the configuration of node " + names[0] + more +
                            " differs from that of " + most->second[0] + " in " + setting +
                            ": make them equal");
      }
    }
  }

  /// Clients also report a node that is down, which has its own line, and one that was down lately.
  void name_common_ends() {
    std::set<std::string> down;
    for (const MemberRow& row : rows_) {
      if (row.reachable && row.uptime >= kUptimeOfReportedMin) continue;
      down.insert({row.name, row.endpoint});
    }
    std::erase_if(link_faults_, [&down](const LinkFault& fault) {
      return fault.kind == LinkFault::Kind::no_session && down.contains(fault.node);
    });
    common_ends_ = find_common_ends(link_faults_, rows_.size());
    for (const CommonEnd& end : common_ends_) problems_.push_back(describe(end));
  }

  std::string state_of(const MemberRow& row) const {
    if (row.member) return name_of(row.member->state);
    return is_cluster_ ? "no member" : "listed";
  }

  std::string role_of(const std::string& controller) const {
    if (leader_ && leader_->leader == controller) return "leads";
    return controllers_.at(controller).ok() ? "stands by" : "fails";
  }

  Json as_json() const {
    Json controllers = Json::array();
    for (const auto& [controller, answer] : controllers_) {
      Json entry = {{"controller", controller}, {"role", role_of(controller)}};
      if (!answer.ok()) entry["error"] = json_of(answer);
      controllers.push_back(entry);
    }
    Json nodes = Json::array();
    for (const MemberRow& row : rows_) {
      Json entry = {{"node", row.endpoint},         {"node_id", row.name},
                    {"state", state_of(row)},       {"reachable", row.reachable},
                    {"used_bytes", row.used_bytes}, {"capacity_bytes", row.capacity_bytes},
                    {"version", row.version},       {"lost", row.lost},
                    {"late_loads", row.late_loads}, {"damaged_loads", row.damaged_loads},
                    {"late_saves", row.late_saves}, {"refused_saves", row.refused_saves}};
      if (row.member) {
        entry["weight"] = row.member->weight;
        entry["failure_domain"] = row.member->failure_domain;
        entry["index"] = row.member->index_endpoint;
      }
      if (!row.failure.ok()) entry["error"] = json_of(row.failure);
      nodes.push_back(entry);
    }
    Json faults = Json::array();
    for (const CommonEnd& end : common_ends_) {
      faults.push_back({{"kind", name_of(end.kind)}, {"hosts", end.hosts}, {"nodes", end.nodes}});
    }
    return {{"command", "cluster status"}, {"ok", problems_.empty()},    {"epoch", view_.epoch},
            {"view_from", view_from_},     {"controllers", controllers}, {"nodes", nodes},
            {"link_faults", faults},       {"problems", problems_}};
  }

  static std::string fill_of(const MemberRow& row) {
    if (row.capacity_bytes == 0) return "-";
    const double part =
        static_cast<double>(row.used_bytes) / static_cast<double>(row.capacity_bytes);
    return fixed(100 * part, 0) + " % of " + human_bytes(row.capacity_bytes);
  }

  void print_text() const {
    for (const auto& controller : controllers_) {
      std::printf("controller %s %s\n", printable(controller.first).c_str(),
                  role_of(controller.first).c_str());
    }
    if (view_.epoch != 0) {
      std::printf("cluster view %s, %s %s\n", human_count(view_.epoch).c_str(),
                  leader_ ? "from" : "the last one of node", printable(view_from_).c_str());
    } else if (is_cluster_) {
      std::printf("no cluster view yet\n");
    } else if (std::ranges::any_of(rows_, &MemberRow::reachable)) {
      std::printf("a fixed list of nodes, without a controller\n");
    }
    std::set<std::string> services;
    for (const ClusterMember& member : view_.members) {
      if (!member.index_endpoint.empty() && member.state != NodeState::gone &&
          member.index_endpoint != member.endpoint) {
        services.insert(member.index_endpoint);
      }
    }
    for (const std::string& service : services) {
      std::printf("index service %s\n", printable(service).c_str());
    }
    const auto or_dash = [](const std::string& text) { return text.empty() ? "-" : text; };
    Table table({"node", "address", "state", "answers", "weight", "domain", "fill", "version"},
                true);
    for (const MemberRow& row : rows_) {
      const char* const silent = row.failure.ok() ? "-" : "no";
      table.add({or_dash(row.name), row.endpoint, state_of(row), row.reachable ? "yes" : silent,
                 row.member ? fixed(row.member->weight, 2) : "-",
                 or_dash(row.member ? row.member->failure_domain : ""), fill_of(row),
                 or_dash(row.version)});
    }
    std::printf("\n%s\n", table.text().c_str());
    for (const MemberRow& row : rows_) {
      if (row.late_loads + row.damaged_loads == 0) continue;
      std::printf(
          "since node %s started, clients have reported %s late loads and %s damaged objects\n",
          printable(row.name).c_str(), human_count(row.late_loads).c_str(),
          human_count(row.damaged_loads).c_str());
    }
    if (problems_.empty()) std::printf("all is well\n");
    for (const std::string& problem : problems_) std::printf("%s\n", printable(problem).c_str());
  }

  const Globals globals_;
  bool is_cluster_ = false;
  bool has_rules_ = false;  // for tenants
  ClusterView view_;
  std::string view_from_;
  std::optional<LeaderAnswer> leader_;
  std::map<std::string, Status> controllers_;
  std::map<std::string, StatusOr<proto::NodeStatusReply>> statuses_;  // by endpoint
  std::map<std::string, Status> session_failures_;                    // by endpoint
  std::map<uint64_t, std::string> by_boot_;
  /// The names of the nodes, by setting and by its digest.
  std::map<std::string, std::map<uint64_t, std::vector<std::string>>> settings_;
  std::vector<MemberRow> rows_;
  std::vector<LinkFault> link_faults_;
  std::vector<CommonEnd> common_ends_;
  std::vector<std::string> problems_;
};

int run_cluster_status(const ControllerArguments& arguments, const Globals& globals) {
  ClusterSurvey survey(globals);
  Status done = client_config(globals).status();
  if (done.ok()) done = survey.run(arguments);
  return done.ok() ? survey.print() : report_failure(globals, "cluster status", done);
}
}  // namespace

void add_cluster_status(Command cluster, Invocation* invocation) {
  const Command command =
      cluster.add_command("status", "Show the controllers and all nodes, including dead nodes");
  auto arguments = std::make_shared<ControllerArguments>();
  add_controller_arguments(command, arguments.get());
  command.footer(examples(
      "  terrace cluster status\n"
      "  terrace --node cache-1 cluster status --json\n"
      "Exit code 1: a node, a controller or a client's link is not well. 2: nothing answers.\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_cluster_status(*arguments, globals);
    };
  });
}
}  // namespace terrace
