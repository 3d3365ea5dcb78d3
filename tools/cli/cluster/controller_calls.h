// Finds the controllers of a cluster and calls the one that leads. Blocking; single-threaded.
#pragma once
#include <map>
#include <string>
#include <vector>

#include "base/status.h"
#include "cluster/cluster_view.h"
#include "cluster/tenant_rules.h"
#include "proto/control.pb.h"
#include "proto/controller.pb.h"
#include "tools/cli/command.h"

namespace terrace {

/// Each is empty unless the user gave it.
struct ControllerArguments {
  std::string list;
  std::string token_file;
  std::string ca;
};
void add_controller_arguments(const Command& command, ControllerArguments* arguments);

/// The option `join` of a node; empty if it joins no cluster.
std::string join_option_of(const proto::NodeStatusReply& status);

/// What the leader knows.
struct LeaderAnswer {
  std::string leader;  // HOST:PORT
  ClusterView view;
  std::map<std::string, proto::ClusterStatusReply::Node> nodes;  // by name
  std::vector<ClusterMember> missing;            // lost members that have left the view
  int64_t certificate_end_s = 0;                 // as in ClusterStatusReply
  std::map<std::string, uint64_t> tenant_bytes;  // likewise
};

class ControllerCalls {
 public:
  /// For the controllers of --controller, or else those in `join`. Errors as node_names_of() and
  /// read_token().
  static StatusOr<ControllerCalls> open(const Globals& globals,
                                        const ControllerArguments& arguments,
                                        const std::string& join);
  /// The same, but asks the nodes of --node for `join`. kFailedPrecondition: they have none.
  static StatusOr<ControllerCalls> of_nodes(const Globals& globals,
                                            const ControllerArguments& arguments);

  /// Asks all controllers. Returns the error of one if none leads.
  StatusOr<LeaderAnswer> find_leader();
  /// What each controller said to find_leader(): OK for the leader and for those that stand by.
  const std::map<std::string, Status>& answers() const { return answers_; }
  /// kUnavailable: `leader` leads no more.
  StatusOr<LeaderAnswer> set_state(const std::string& leader, const std::string& name,
                                   NodeState state) const;
  /// Merges `news` into the cluster's rules, and returns those. Errors as set_state().
  StatusOr<TenantRules> sync_tenants(const std::string& leader, const TenantRules& news) const;

 private:
  explicit ControllerCalls(Globals globals) : globals_(std::move(globals)) {}

  Globals globals_;  // with the controllers in `node`, and their token and CA
  std::map<std::string, Status> answers_;
};
}  // namespace terrace
