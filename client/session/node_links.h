// Messages to the nodes of this client, each by its slot (node_set.h), and the node that a
// transport's peer belongs to. Loop thread.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "client/session/client_transports.h"
#include "client/session/session.h"
#include "proto/message_kind.h"
#include "transport/transport.h"

namespace google::protobuf {
class MessageLite;
}

namespace terrace {

class NodeLinks {
 public:
  /// Must be called once, before all other calls. The transports and sessions outlive all calls.
  void bind(ClientTransports* transports) { transports_ = transports; }
  /// The session of the next slot.
  void add(NodeSession* session) { sessions_.push_back(session); }
  uint32_t count() const { return static_cast<uint32_t>(sessions_.size()); }
  NodeSession& session(uint32_t node) const { return *sessions_[node]; }
  /// The peer of the node's present session.
  PeerId peer(uint32_t node) const { return session(node).peer(); }
  /// The node whose present session has this peer; nullopt: a peer of an old session.
  std::optional<uint32_t> node_of(PeerId peer) const;
  /// As node_of(), and records that the node sent something.
  std::optional<uint32_t> record_message_from(PeerId peer);

  /// kUnavailable, kInvalidArgument (over kBodyBytesMax), kResourceExhausted.
  Status send(uint32_t node, MessageKind kind, uint64_t tag,
              const google::protobuf::MessageLite& body);
  /// Sends a message that has no answer, if the session is up. It does not count as a request when
  /// the client measures a node's silence.
  void send_hint(uint32_t node, MessageKind kind, const google::protobuf::MessageLite& body);
  /// Ends the node's access to this client's memory under the tag, then completes `op`.
  void quiesce(uint32_t node, uint64_t tag, Op* op) {
    transports_->all.quiesce(peer(node), tag, op);
  }
  /// Lets the node map the region, once for a session. False: it reads through the transport.
  bool share(uint32_t node, RegionId region) {
    return transports_->shared.is(region) && session(node).maps_save_ring() &&
           transports_->shm.lend(peer(node), transports_->shared.memory());
  }
  /// A memory file that the node lent this session; null: none.
  std::shared_ptr<const ShmMapping> lent_file(uint32_t node, uint64_t file) const {
    return transports_->shm.mapping(peer(node), file);
  }

 private:
  ClientTransports* transports_ = nullptr;
  std::vector<NodeSession*> sessions_;
  mutable uint32_t last_heard_ = 0;  // messages come in runs from one node
};
}  // namespace terrace
