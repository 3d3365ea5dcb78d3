// Converts between the values of cluster.proto and their messages. Pure functions.
#pragma once
#include <optional>

#include "base/status.h"
#include "cluster/cluster_view.h"
#include "cluster/links/link_faults.h"
#include "proto/cluster.pb.h"

namespace terrace {

void pack_member(const ClusterMember& member, proto::ClusterMember* out);
/// kInvalidArgument: no name, an endpoint that is not HOST:PORT, a weight that is not positive, or
/// an unknown state.
StatusOr<ClusterMember> unpack_member(const proto::ClusterMember& message);
void pack_cluster_view(const ClusterView& view, proto::ClusterView* out);
/// Errors of unpack_member(), and kInvalidArgument: more than kClusterNodesMax members.
StatusOr<ClusterView> unpack_cluster_view(const proto::ClusterView& message);
void pack_link_fault(const LinkFault& fault, proto::LinkFault* out);
/// Cuts long texts. Nullopt: the kind is of a later release.
std::optional<LinkFault> unpack_link_fault(const proto::LinkFault& message);
}  // namespace terrace
