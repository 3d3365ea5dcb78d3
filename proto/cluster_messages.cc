#include "proto/cluster_messages.h"

#include <algorithm>
#include <cmath>
#include <string>

#include "base/host_port.h"

namespace terrace {

void pack_member(const ClusterMember& member, proto::ClusterMember* out) {
  out->set_name(member.name);
  out->set_endpoint(member.endpoint);
  out->set_weight(member.weight);
  out->set_failure_domain(member.failure_domain);
  out->set_host(member.host);
  out->set_state(static_cast<uint32_t>(member.state));
  out->set_index_endpoint(member.index_endpoint);
}

StatusOr<ClusterMember> unpack_member(const proto::ClusterMember& message) {
  const auto wrong = [&message](const std::string& what) {
    return error(StatusCode::kInvalidArgument, "member \"" + message.name() + "\": " + what);
  };
  if (message.name().empty()) return wrong("it has no name");
  const StatusOr<HostPort> address = split_host_port(message.endpoint(), 0);
  if (!address.ok() || address->port == 0) {
    return wrong("endpoint \"" + message.endpoint() + "\" is not HOST:PORT");
  }
  const StatusOr<HostPort> index = split_host_port(message.index_endpoint(), 0);
  if (!message.index_endpoint().empty() && (!index.ok() || index->port == 0)) {
    return wrong("index service \"" + message.index_endpoint() + "\" is not HOST:PORT");
  }
  if (!(message.weight() > 0) || !std::isfinite(message.weight())) {
    return wrong("its weight must be above 0");
  }
  if (message.state() > static_cast<uint32_t>(NodeState::gone)) {
    return wrong("state " + std::to_string(message.state()) + " is unknown");
  }
  return ClusterMember{message.name(),          message.endpoint(),
                       message.weight(),        message.failure_domain(),
                       message.host(),          static_cast<NodeState>(message.state()),
                       message.index_endpoint()};
}

void pack_cluster_view(const ClusterView& view, proto::ClusterView* out) {
  out->Clear();
  out->set_epoch(view.epoch);
  out->set_lists_lost(view.lists_lost);
  for (const ClusterMember& member : view.members) pack_member(member, out->add_members());
  for (const double rate : view.copy_rates) out->add_copy_rates(rate);
  for (const ClusterMember& member : view.lost) pack_member(member, out->add_lost());
}

StatusOr<ClusterView> unpack_cluster_view(const proto::ClusterView& message) {
  const int count = std::max(message.members_size(), message.lost_size());
  if (count > static_cast<int>(kClusterNodesMax)) {
    return error(StatusCode::kInvalidArgument, "a cluster of " + std::to_string(count) +
                                                   " nodes; at most " +
                                                   std::to_string(kClusterNodesMax));
  }
  ClusterView view;
  view.epoch = message.epoch();
  for (const proto::ClusterMember& member : message.members()) {
    TERRACE_ASSIGN_OR_RETURN(ClusterMember unpacked, unpack_member(member));
    view.members.push_back(std::move(unpacked));
  }
  view.lists_lost = message.lists_lost();
  for (const proto::ClusterMember& member : message.lost()) {
    TERRACE_ASSIGN_OR_RETURN(ClusterMember unpacked, unpack_member(member));
    view.lost.push_back(std::move(unpacked));
  }
  for (const double rate : message.copy_rates()) {
    if (rate > 0) view.copy_rates.push_back(rate);
  }
  std::sort(view.copy_rates.begin(), view.copy_rates.end());
  return view;
}

void pack_link_fault(const LinkFault& fault, proto::LinkFault* out) {
  out->set_kind(static_cast<uint32_t>(fault.kind));
  out->set_host(fault.host);
  out->set_node(fault.node);
  out->set_detail(fault.detail);
}

std::optional<LinkFault> unpack_link_fault(const proto::LinkFault& message) {
  constexpr size_t kTextBytesMax = 256;
  if (message.kind() >= LinkFault::kKinds) return std::nullopt;
  return LinkFault{static_cast<LinkFault::Kind>(message.kind()),
                   message.host().substr(0, kTextBytesMax), message.node().substr(0, kTextBytesMax),
                   message.detail().substr(0, kTextBytesMax)};
}
}  // namespace terrace
