// Passes messages from data connections to the operations that they belong to. It parses nothing
// from a peer without a session. Loop thread only.
#pragma once
#include <functional>
#include <list>
#include <memory>
#include <unordered_map>

#include "base/system/log.h"
#include "server/node/access/revocations.h"
#include "server/node/requests/session.h"
#include "transport/transport.h"

namespace terrace {

class Router final : public TransportHandler {
 public:
  explicit Router(NodeContext* context);
  ~Router();

  /// Creates a session, which ends if the client does not connect within 30 s, and within a second
  /// after the node has lost its token. With sessions_max sessions, the idlest session of another
  /// host makes room. kResourceExhausted: none is idle enough.
  /// kUnauthenticated: the token has just been removed.
  StatusOr<Secret> open_session(const SessionCaller& caller);
  /// Null: there is no such session.
  Session* find_session(std::span<const std::byte> secret);
  /// Null: the peer's session has ended.
  const Session* session_of(PeerId peer) const;
  /// Whether the secret belongs to a session that has not connected yet. A secret opens one
  /// connection.
  bool expects(std::span<const std::byte, 16> secret);
  /// Refuses new sessions. Completes `op` when every session has ended. Close the transport first.
  void close(Op* op);
  size_t sessions() const { return sessions_.size(); }

  void on_peer(PeerId peer, std::span<const std::byte, 16> secret) override;
  void on_message(PeerId peer, const Message& message) override;
  bool accept_write(PeerId peer, const IncomingWrite& write,
                    std::vector<uint32_t>* crc_runs) override;
  void on_write(PeerId peer, const IncomingWrite& write) override;
  Status accept_read(PeerId peer, uint64_t tag, std::span<const RemoteSpan> spans) override;
  void on_peer_closed(PeerId peer, const Status& why) override;

 private:
  struct Entry;
  using Key = std::string;  // bytes of the secret
  template <class Request, class Reply, class Create>
  Status start_operation(Session* session, const Message& message, MessageKind reply_kind,
                         Create create);
  Status dispatch(Session* session, const Message& message);
  Status dispatch_quick(Session* session, const Message& message);
  Status dispatch_release(Session* session, const Message& message);
  bool make_room(const SessionCaller& caller);
  void displace(Entry* entry);
  void time_out(const Key& key);
  void note_use(Entry* entry);
  void remove(const Key& key);
  void end_revoked_sessions();

  NodeContext* const context_;
  std::unordered_map<Key, std::unique_ptr<Entry>> sessions_;
  std::unordered_map<uint64_t, Key> by_peer_;
  std::list<Entry*> displaceable_;  // the idlest one first
  size_t leaving_ = 0;              // sessions that were displaced, and have not ended yet
  Op* closed_ = nullptr;
  FaultLog errors_log_;
  Revocations revocations_;
  Timer token_timer_{[this] { end_revoked_sessions(); }};
};
}  // namespace terrace
