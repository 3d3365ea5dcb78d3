#include "client/ops/node_grants.h"

#include <map>

#include "client/ops/request_op.h"

namespace terrace {

LeaseId NodeGrants::lease_of(uint32_t node, uint64_t remote_id) {
  return leases_.pack({node, links_.session(node).epoch(), remote_id});
}

uint64_t NodeGrants::remote_id_of(LeaseId lease, uint32_t node) const {
  return leases_.remote_id_of(lease, node, links_.session(node).epoch());
}

void NodeGrants::release(LeaseId lease) {
  for (const LeaseIds::Lease& each : leases_.find(lease)) {
    if (each.node >= links_.count()) return;  // no LeaseId of this client
    if (links_.session(each.node).epoch() == each.epoch) release_lease(each.node, each.remote_id);
  }
  leases_.forget(lease);
}

/// If the message is lost, the lease expires.
void NodeGrants::release_lease(uint32_t node, uint64_t remote_id) {
  proto::ReleaseLease body;
  body.set_lease(remote_id);
  links_.send_hint(node, MessageKind::release_lease, body);
}

void NodeGrants::release_views(uint32_t node, std::span<const uint64_t> view_ids) {
  if (view_ids.empty()) return;
  proto::ReleaseViews body;
  body.set_ids(pack_ids(view_ids));
  links_.send_hint(node, MessageKind::release_views, body);
}

void NodeGrants::release_views(std::span<const std::shared_ptr<const Views::Held>> views) {
  std::map<uint32_t, std::vector<uint64_t>> by_node;
  for (const auto& view : views) {
    if (const auto node = links_.node_of(view->peer)) by_node[*node].push_back(view->remote_id);
  }
  for (const auto& [node, ids] : by_node) release_views(node, ids);
}

void NodeGrants::release_right(const ComputeRight& right) {
  if (!right || right.node >= links_.count()) return;
  proto::ReleaseRight body;
  body.set_right(right.id);
  links_.send_hint(right.node, MessageKind::release_right, body);
}

void NodeGrants::device_given_back(PeerId peer, uint64_t loan) {
  const std::optional<uint32_t> node = links_.node_of(peer);
  if (!node) return;
  proto::DeviceLoan body;
  body.set_id(loan);
  links_.send_hint(*node, MessageKind::give_back_device, body);
}

void NodeGrants::handle_unmatched(uint32_t node, const Message& message) {
  if (message.kind == static_cast<uint16_t>(MessageKind::view_reply)) {
    release_views(node, view_ids_of(message));
  }
  if (const uint64_t lease = lease_granted_by(message); lease != 0) release_lease(node, lease);
  if (message.kind == static_cast<uint16_t>(MessageKind::call_back_device)) {
    proto::DeviceLoan loan;
    const bool parsed =
        loan.ParseFromArray(message.body.data(), static_cast<int>(message.body.size()));
    if (parsed) devices_.called_back(links_.peer(node), loan.id());
  }
  if (message.kind == static_cast<uint16_t>(MessageKind::generate_reply) && grants_right(message)) {
    release_right({message.tag, 0, node});
  }
}
}  // namespace terrace
