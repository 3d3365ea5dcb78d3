// The leases, views, rights to compute and device memory that nodes have granted to this client.
// Releases them too. Loop thread.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "client/memory/device_memory.h"
#include "client/memory/views.h"
#include "client/session/lease_ids.h"
#include "client/session/node_links.h"
#include "client/terrace.h"
#include "proto/data.pb.h"

namespace terrace {

class NodeGrants final : public DeviceMemory::Listener {
 public:
  /// `accelerator` may be null. `links` outlives this object.
  NodeGrants(Loop* loop, std::shared_ptr<SlabOpener> accelerator, NodeLinks& links)
      : links_(links), devices_(loop, std::move(accelerator), this) {}

  /// Convert between a node's id of a lease in the present session and the engine's id.
  LeaseId lease_of(uint32_t node, uint64_t remote_id);
  uint64_t remote_id_of(LeaseId lease, uint32_t node) const;
  /// As LeaseIds::bundle().
  LeaseId bundle(std::vector<LeaseId> leases) { return leases_.bundle(std::move(leases)); }
  /// Opens device memory of the node. Errors: as DeviceMemory::open().
  StatusOr<std::shared_ptr<const OpenDevice>> lent_device(uint32_t node,
                                                          const proto::DeviceLoan& loan) {
    return devices_.open(links_.peer(node), loan);
  }

  // Grants that ended with their session are ignored.
  void release(LeaseId lease);
  void release_views(std::span<const std::shared_ptr<const Views::Held>> views);
  void release_right(const ComputeRight& right);
  /// Handles a message for no operation in flight, such as a reply to one that has expired.
  /// Releases the leases, views and rights that the message granted, or the device memory that it
  /// recalls.
  void handle_unmatched(uint32_t node, const Message& message);
  void session_gone(PeerId peer) { devices_.session_gone(peer); }

  // DeviceMemory::Listener.
  void device_given_back(PeerId peer, uint64_t loan) override;

 private:
  void release_lease(uint32_t node, uint64_t remote_id);
  void release_views(uint32_t node, std::span<const uint64_t> view_ids);

  NodeLinks& links_;
  LeaseIds leases_;
  DeviceMemory devices_;
};
}  // namespace terrace
