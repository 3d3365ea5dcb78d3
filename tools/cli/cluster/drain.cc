// `terrace cluster drain` hands the objects of a member to the others and to the shared tier, and
// `terrace cluster remove` takes a member out of the cluster.
#include <algorithm>
#include <cstdio>
#include <map>
#include <memory>

#include "base/text/printable.h"
#include "client/copies/hand_over.h"
#include "proto/control.grpc.pb.h"
#include "proto/tiers.grpc.pb.h"
#include "tools/cli/admin_call.h"
#include "tools/cli/child_process.h"
#include "tools/cli/cluster/cluster_commands.h"
#include "tools/cli/cluster/controller_calls.h"
#include "tools/cli/cluster/hosts.h"
#include "tools/cli/cluster/publish_all.h"
#include "tools/cli/connection.h"
#include "tools/cli/node_round.h"
#include "tools/cli/output.h"

namespace terrace {
namespace {
constexpr milliseconds kViewPollPause{100};
constexpr milliseconds kViewSpreadMax{5'000};    // five heartbeats
constexpr milliseconds kClientsFollowIn{1'200};  // they ask a node every second
constexpr size_t kMembersNamedMax = 20;
constexpr uint64_t kReserveDivisor = 50;  // eviction keeps up to a fiftieth of a tier free

using ListedNamespace = proto::ListNamespacesReply::Namespace;

struct MemberArguments {
  std::string node;
  ControllerArguments controller;
  bool undo = false;
  bool force = false;
};

struct DrainTargets {
  bool other_nodes = false;
  bool shared_tier = false;
};

/// The member that a command is about, and the way to change its state.
struct ChosenMember {
  ControllerCalls calls;
  LeaderAnswer known;
  ClusterMember member;

  StatusOr<LeaderAnswer> set_state(NodeState state) const {
    return calls.set_state(known.leader, member.name, state);
  }
};

/// Finds a member by its name, or else by its address.
StatusOr<ClusterMember> member_called(const ClusterView& view, const std::string& text) {
  if (const ClusterMember* const member = view.find(text)) return *member;
  const StatusOr<HostPort> wanted = parse_host(text, kDefaultControlPort);
  std::vector<ClusterMember> found;
  for (const ClusterMember& member : view.members) {
    const StatusOr<HostPort> has = parse_host(member.endpoint, kDefaultControlPort);
    if (!wanted.ok() || !has.ok() || has->host != wanted->host) continue;
    if (!wanted->port_given || has->port == wanted->port) found.push_back(member);
  }
  if (found.size() == 1) return found.front();
  const std::vector<ClusterMember>& choices = found.empty() ? view.members : found;
  std::string names = choices.empty() ? "none" : "";
  for (size_t i = 0; i < std::min(choices.size(), kMembersNamedMax); ++i) {
    names += (i == 0 ? "" : ", ") + choices[i].name;
  }
  if (choices.size() > kMembersNamedMax) names += ", ...";
  if (found.empty()) {
    return error(StatusCode::kNotFound, "no member \"" + text + "\"; there are: " + names);
  }
  return error(StatusCode::kInvalidArgument, text + " has several members; name one: " + names);
}

StatusOr<ChosenMember> choose_member(const Globals& globals, const MemberArguments& arguments) {
  TERRACE_ASSIGN_OR_RETURN(ControllerCalls calls,
                           ControllerCalls::of_nodes(globals, arguments.controller));
  TERRACE_ASSIGN_OR_RETURN(LeaderAnswer known, calls.find_leader());
  ClusterView all = known.view;
  all.members.insert(all.members.end(), known.missing.begin(), known.missing.end());
  std::ranges::sort(all.members, {}, &ClusterMember::name);
  TERRACE_ASSIGN_OR_RETURN(ClusterMember member, member_called(all, arguments.node));
  return ChosenMember{std::move(calls), std::move(known), std::move(member)};
}

/// An empty `tenant` lists those of all tenants that the token may use.
StatusOr<proto::ListNamespacesReply> namespaces_at(const Globals& globals, const std::string& node,
                                                   const std::string& tenant) {
  proto::ListNamespacesRequest request;
  request.set_tenant(tenant);
  return admin_call<proto::Admin>(globals, node, request, &proto::Admin::Stub::ListNamespaces);
}

/// Checks that the command can reach all objects of the member.
Status check_source(const Globals& globals, const ClusterMember& leaving) {
  if (leaving.state == NodeState::gone) {
    return error(StatusCode::kFailedPrecondition,
                 "node " + leaving.name + " is gone: it joins again when it restarts");
  }
  // With the token of one tenant, the node would list that tenant's namespaces as if they were all.
  Status asked = namespaces_at(globals, leaving.endpoint, "any other tenant").status();
  if (asked.code() == StatusCode::kPermissionDenied) {
    return error(asked.code(),
                 "a drain copies the objects of all tenants: use a token with any_tenant = true, "
                 "such as the admin.token of `terrace cluster init`");
  }
  if (asked.code() != StatusCode::kUnavailable && asked.code() != StatusCode::kDeadlineExceeded) {
    return asked;
  }
  return error(asked.code(),
               asked.message() + "; `terrace cluster remove` takes a dead node out of the cluster");
}

bool has_other_node(const ClusterView& view, const ClusterMember& leaving) {
  return std::ranges::any_of(view.members, [&leaving](const ClusterMember& member) {
    return member.state == NodeState::up && member.name != leaving.name;
  });
}

/// Refuses a drain that would leave objects behind, before it changes the member's state.
StatusOr<DrainTargets> targets_of(const Globals& globals, const ChosenMember& chosen) {
  const ClusterMember& leaving = chosen.member;
  TERRACE_RETURN_IF_ERROR(check_source(globals, leaving));
  DrainTargets targets;
  targets.other_nodes = has_other_node(chosen.known.view, leaving);
  TERRACE_ASSIGN_OR_RETURN(targets.shared_tier, has_shared_tier(globals, leaving.endpoint));
  if (targets.other_nodes || targets.shared_tier) return targets;
  return error(StatusCode::kFailedPrecondition,
               "no other node is up that could take the objects of " + leaving.name +
                   ", and it has no shared tier");
}

/// Waits until clients have the view, so that they store nothing on the node behind the copies. A
/// node that does not answer gives no client an old view.
void await_view(const Globals& globals, const ClusterView& view) {
  std::vector<std::string> behind;
  for (const ClusterMember& member : view.members) {
    if (member.state == NodeState::up || member.state == NodeState::draining) {
      behind.push_back(member.endpoint);
    }
  }
  const SystemClock clock;
  const Nanos end = clock.now() + kViewSpreadMax;
  while (!behind.empty() && clock.now() < end) {
    pause_for(kViewPollPause);
    NodeRound round(globals, std::exchange(behind, {}));
    for (const auto& [node, its] : round.ask<ClusterView>(
             [&](const std::string& name) { return cluster_view_at(globals, name); })) {
      if (its.epoch < view.epoch) behind.push_back(node);
    }
  }
  for (const std::string& node : behind) {
    std::fprintf(stderr,
                 "terrace cluster drain: node %s does not hear the controller, so its clients may "
                 "go on storing on the draining node\n",
                 printable(node).c_str());
  }
  pause_for(kClientsFollowIn);
}

/// Objects leave a node from its last tier, so that one counts.
TargetRoom room_in(const proto::TierStatusReply& status, bool same_unit) {
  TargetRoom room;
  for (const auto& tier : status.tiers()) {
    if (tier.tier() != name_of(Tier::dram) && tier.tier() != name_of(Tier::nvme)) continue;
    const uint64_t usable = tier.capacity_bytes() - tier.capacity_bytes() / kReserveDivisor;
    room.free_bytes = usable - std::min(usable, tier.used_bytes());
    room.price = same_unit && room.free_bytes == 0 ? tier.price() : 0;
  }
  return room;
}

std::map<NodeId, TargetRoom> rooms_of_targets(const Globals& globals, const Client& client,
                                              const std::string& source) {
  std::map<std::string, NodeId> ids;
  std::vector<std::string> nodes = {source};
  for (const NodeInfo& node : client.nodes()) {
    if (node.state != NodeState::up || node.endpoint == source) continue;
    ids[node.endpoint] = node.id;
    nodes.push_back(node.endpoint);
  }
  NodeRound round(globals, nodes);
  std::map<NodeId, TargetRoom> rooms;
  std::string order;  // of the source, which answers first
  for (const auto& [node, status] : round.ask<proto::TierStatusReply>([&](const std::string& name) {
         return admin_call<proto::TierAdmin>(globals, name, proto::TierStatusRequest(),
                                             &proto::TierAdmin::Stub::TierStatus);
       })) {
    if (node == source) order = status.eviction_order();
    if (node != source)
      rooms[ids.at(node)] = room_in(status, !order.empty() && order == status.eviction_order());
  }
  return rooms;
}

StatusOr<CopyResult> hand_over_tenant(Globals globals, const ClusterMember& member,
                                      const std::vector<ListedNamespace>& namespaces) {
  globals.node = member.endpoint;
  globals.scope = Scope::cluster;
  globals.tenant = namespaces.front().tenant();
  TERRACE_ASSIGN_OR_RETURN(const std::unique_ptr<Client> client, connect(globals, true));
  std::vector<NamespaceId> ids;
  CopyResult refused;
  for (const ListedNamespace& ns : namespaces) {
    TERRACE_ASSIGN_OR_RETURN(const Fingerprint stored, parse_fingerprint(ns.fingerprint()));
    const StatusOr<NamespaceId> id = client->open_namespace(ns.name(), stored);
    refused.status.update(id.status());
    if (id.ok()) {
      ids.push_back(*id);
    } else {
      refused.failed += ns.objects();
    }
  }
  Progress bar("drain " + printable(globals.tenant), 100, !globals.json);
  HandOverOptions options;
  options.rooms = rooms_of_targets(globals, *client, member.endpoint);
  options.patience = milliseconds(globals.timeout_ms);
  options.progress = [&bar](uint64_t done, uint64_t all) {
    bar.show(done / std::max<uint64_t>(1, all / 100),
             human_bytes(done) + " of " + human_bytes(all));
    return true;
  };
  CopyResult result = hand_over(client.get(), ids, node_id_of(member.name), options);
  result.failed += refused.failed;
  result.status.update(refused.status);
  return result;
}

/// Returns whether no object has failed. Appends each tenant's result to `tenants`.
StatusOr<bool> hand_over_all(const Globals& globals, const ClusterMember& member, Json* tenants) {
  TERRACE_ASSIGN_OR_RETURN(const auto listed, namespaces_at(globals, member.endpoint, ""));
  std::map<std::string, std::vector<ListedNamespace>> by_tenant;
  for (const ListedNamespace& ns : listed.namespaces()) {
    if (ns.objects() > 0) by_tenant[ns.tenant()].push_back(ns);
  }
  bool complete = true;
  for (const auto& [tenant, namespaces] : by_tenant) {
    const StatusOr<CopyResult> tried = hand_over_tenant(globals, member, namespaces);
    CopyResult result = tried.ok() ? *tried : CopyResult();
    result.status.update(tried.status());
    complete &= result.failed == 0 && result.status.ok();
    Json entry = {{"tenant", tenant},      {"copied", result.copied},
                  {"bytes", result.bytes}, {"present", result.present},
                  {"left", result.left},   {"failed", result.failed}};
    if (!result.status.ok()) entry["error"] = json_of(result.status);
    tenants->push_back(entry);
    if (globals.json) continue;
    std::printf("tenant %s: %s objects copied (%s), %s were there already, %s failed\n",
                shown_name(tenant).c_str(), human_count(result.copied).c_str(),
                human_bytes(result.bytes).c_str(), human_count(result.present).c_str(),
                human_count(result.failed).c_str());
    if (result.left > 0) {
      std::printf("  %s were left, because the full nodes hold only more valuable ones\n",
                  human_count(result.left).c_str());
    }
    if (!result.status.ok()) std::printf("  %s\n", printable(result.status.to_string()).c_str());
  }
  return complete;
}

/// Returns whether nothing has failed. Writes the result to `entry`.
bool publish_rest(const Globals& globals, const ClusterMember& member, Json* entry) {
  const PublishResult result = publish_all(globals, member.endpoint);
  *entry = {{"published", result.objects}};
  if (result.status.ok()) (*entry)["left"] = result.lacking;
  if (!result.status.ok()) (*entry)["error"] = json_of(result.status);
  if (globals.json) return result.status.ok();
  if (!result.status.ok()) {
    std::printf("the shared tier may lack objects: %s\n",
                printable(result.status.to_string()).c_str());
  } else if (result.lacking > 0) {
    std::printf(
        "%s objects are not in the shared tier: it has evicted them, engines have saved them "
        "meanwhile, or the node cannot read them\n",
        human_count(result.lacking).c_str());
  } else {
    std::printf("the shared tier has the node's objects\n");
  }
  return result.status.ok();
}

/// Other commands may drain the other nodes meanwhile, or take this drain back. kAborted: the
/// member is up again. A controller that does not answer changes no state.
Status update_targets(ChosenMember* chosen, DrainTargets* targets) {
  const StatusOr<LeaderAnswer> now = chosen->calls.find_leader();
  if (!now.ok()) return ok_status();
  const ClusterMember* const member = now->view.find(chosen->member.name);
  if (member != nullptr && member->state == NodeState::up) {
    return error(StatusCode::kAborted, "node " + member->name +
                                           " gets new prompts again: it has restarted, or the "
                                           "drain was taken back");
  }
  if (targets->shared_tier) targets->other_nodes &= has_other_node(now->view, chosen->member);
  return ok_status();
}

/// The shared tier decides the result only if no other node takes the objects.
StatusOr<bool> drain_to(const Globals& globals, ChosenMember* chosen, DrainTargets targets,
                        Json* report) {
  bool copied = false;
  TERRACE_RETURN_IF_ERROR(update_targets(chosen, &targets));
  if (targets.other_nodes) {
    TERRACE_ASSIGN_OR_RETURN(copied, hand_over_all(globals, chosen->member, &(*report)["tenants"]));
  }
  const bool published =
      targets.shared_tier && publish_rest(globals, chosen->member, &(*report)["shared_tier"]);
  TERRACE_RETURN_IF_ERROR(update_targets(chosen, &targets));
  return copied || (published && !targets.other_nodes);
}

int drain_and_report(const Globals& globals, ChosenMember* chosen, const DrainTargets& targets) {
  const ClusterMember& member = chosen->member;
  Json report = {{"command", "cluster drain"},
                 {"ok", false},
                 {"node_id", member.name},
                 {"state", name_of(NodeState::draining)},
                 {"tenants", Json::array()}};
  const StatusOr<bool> drained = drain_to(globals, chosen, targets, &report);
  if (!drained.ok()) return report_failure(globals, "cluster drain", drained.status());
  const bool complete = *drained;
  report["ok"] = complete;
  if (globals.json) {
    print_json(report);
  } else {
    std::printf("%s %s\n", shown_name(member.name).c_str(),
                complete ? "is drained: restart it, remove it, or take it back with --undo"
                         : "is still draining: remove the cause and run this again, or take it "
                           "back with --undo");
  }
  return complete ? kExitOk : kExitNo;
}

int change_state(const Globals& globals, const std::string& command, const ChosenMember& chosen,
                 NodeState state, const char* effect) {
  const Status changed = chosen.set_state(state).status();
  if (!changed.ok()) return report_failure(globals, command, changed);
  if (globals.json) {
    print_json({{"command", command},
                {"ok", true},
                {"node_id", chosen.member.name},
                {"state", name_of(state)}});
  } else {
    std::printf("%s %s\n", shown_name(chosen.member.name).c_str(), effect);
  }
  return kExitOk;
}

int run_cluster_drain(const MemberArguments& arguments, const Globals& globals) {
  StatusOr<ChosenMember> chosen = choose_member(globals, arguments);
  if (!chosen.ok()) return report_failure(globals, "cluster drain", chosen.status());
  if (arguments.undo) {
    return change_state(globals, "cluster drain", *chosen, NodeState::up, "gets new prompts again");
  }
  const StatusOr<DrainTargets> targets = targets_of(globals, *chosen);
  if (!targets.ok()) return report_failure(globals, "cluster drain", targets.status());
  const StatusOr<LeaderAnswer> changed = chosen->set_state(NodeState::draining);
  if (!changed.ok()) return report_failure(globals, "cluster drain", changed.status());
  if (!globals.json) {
    std::printf("%s gets no new prompts\n", shown_name(chosen->member.name).c_str());
    std::fflush(stdout);
  }
  await_view(globals, changed->view);
  return drain_and_report(globals, &*chosen, *targets);
}

void mention_controller(const ChosenMember& chosen) {
  const StatusOr<HostPort> node = parse_host(chosen.member.endpoint, kDefaultControlPort);
  for (const auto& [controller, answer] : chosen.calls.answers()) {
    const StatusOr<HostPort> its = parse_host(controller, kUsualControllerPort);
    if (!node.ok() || !its.ok() || its->host != node->host) continue;
    std::fprintf(stderr,
                 "terrace cluster remove: the controller %s is on this node's host; move it before "
                 "the host goes\n",
                 printable(controller).c_str());
  }
}

int run_cluster_remove(const MemberArguments& arguments, const Globals& globals) {
  const StatusOr<ChosenMember> chosen = choose_member(globals, arguments);
  if (!chosen.ok()) return report_failure(globals, "cluster remove", chosen.status());
  if (chosen->member.state == NodeState::up && !arguments.force) {
    return report_failure(globals, "cluster remove",
                          error(StatusCode::kAborted,
                                "node " + chosen->member.name +
                                    " is up, and its objects would be lost: drain it, or --force"));
  }
  mention_controller(*chosen);
  return change_state(globals, "cluster remove", *chosen, NodeState::gone,
                      "is gone. Stop and disable its terraced: it joins again when it restarts");
}

Command add_member_command(const Command& cluster, const char* name, const char* help,
                           MemberArguments* arguments) {
  const Command command = cluster.add_command(name, help);
  command.add_option("NODE", &arguments->node, "The node's name in cluster status, or its address")
      .required();
  add_controller_arguments(command, &arguments->controller);
  return command;
}
}  // namespace

void add_cluster_drain(Command cluster, Invocation* invocation) {
  auto arguments = std::make_shared<MemberArguments>();
  const Command command = add_member_command(
      cluster, "drain", "Give a node no new prompts, and copy its objects to the others",
      arguments.get());
  command.add_flag("--undo", &arguments->undo, "Give the node new prompts again");
  command.footer(examples(
      "  terrace cluster drain cache-2\n"
      "  terrace cluster drain cache-2 --undo\n"
      "A node with a shared tier also publishes its objects there, so it may be the last.\n"
      "Exit code 1: some objects were not copied.\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_cluster_drain(*arguments, globals);
    };
  });
}

void add_cluster_remove(Command cluster, Invocation* invocation) {
  auto arguments = std::make_shared<MemberArguments>();
  const Command command = add_member_command(
      cluster, "remove", "Take a drained or dead node out of the cluster", arguments.get());
  command.add_flag("--force", &arguments->force,
                   "Remove the node even if it is up; its objects are lost");
  command.footer(examples("  terrace cluster remove cache-2\n"));
  command.when_chosen([arguments, invocation] {
    invocation->run = [arguments](const Globals& globals) {
      return run_cluster_remove(*arguments, globals);
    };
  });
}
}  // namespace terrace
