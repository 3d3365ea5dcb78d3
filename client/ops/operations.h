// The operations in flight. This class starts each operation when the session with its node is up,
// passes it the transport's events, and publishes its completion. Loop thread.
#pragma once
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <unordered_map>
#include <vector>

#include "base/loop/io_threads.h"
#include "client/memory/views.h"
#include "client/ops/checksum_thread.h"
#include "client/ops/client_op.h"
#include "client/ops/completions.h"
#include "client/ops/node_grants.h"
#include "client/ops/put_credits.h"
#include "client/plan/rates.h"
#include "client/session/node_links.h"
#include "client/session/node_set.h"

namespace terrace {

class Operations final : public TransportHandler, public NodeSet::Listener {
 public:
  struct Parts {
    Loop* loop;
    Completions* completions;
    OpenedNamespaces* namespaces;
    ClientCounters* counters;
    Views* views;
    Measurements* measurements;
    std::shared_ptr<SlabOpener> accelerator;  // may be null
    IoThreads* io_threads;                    // may be null
    ChecksumThread* checksum_thread;
  };
  explicit Operations(Parts parts);
  ~Operations();
  /// Must be called once, before all other calls.
  void bind(ClientTransports* transports) { links_.bind(transports); }

  // Called by the Submitter, and by operations over several nodes.
  void submit(std::unique_ptr<ClientOp> op);
  /// Submits a part of an operation, with all of `head` but its id. Returns the part's id. `done`
  /// gets its completion on a later turn.
  OpId submit_part(std::unique_ptr<ClientOp> op, const ClientOp::Head& head,
                   std::function<void(Completion)> done);
  /// These two ignore an id that is not in flight here.
  void end(OpId op, const Status& why);
  void source_ready(OpId op, uint32_t item, uint32_t first, uint32_t count);
  /// Hands the completion of a whole operation to the engine.
  void publish(Completion completion);

  /// The node's id of the namespace. kUnavailable: the node has not opened it yet.
  StatusOr<uint32_t> remote_id(NamespaceId ns, uint32_t node) const {
    return parts_.namespaces->remote_id(ns, node);
  }

  // Messages without an answer. They may get lost.
  /// Sent only if the session is up.
  template <class Body>
  void send_hint(NamespaceId ns, uint32_t node, MessageKind kind, Body* body) {
    const StatusOr<uint32_t> remote_id = parts_.namespaces->remote_id(ns, node);
    if (!remote_id.ok()) return;
    body->set_namespace_id(*remote_id);
    links_.send_hint(node, kind, *body);
  }
  /// These two connect to the node if they must. `message` has the client's namespace ids.
  void send_holder_hint(NamespaceId ns, uint32_t node, std::span<const ChunkKey> keys,
                        NodeId holder);
  void send_prompt_used(uint32_t node, proto::PromptUsed message);
  /// Tells the node of this operation that the bytes of these objects failed their checksums.
  void report_damage(const ClientOp::Head& head, std::span<const ChunkKey> keys);
  /// Makes the node show that it lives. If it does not, it loses its session.
  void probe(NamespaceId ns, uint32_t node);
  /// Ends all operations as kCancelled. `idle` runs once when no operation is left.
  void close(std::function<void()> idle);

  // Called by operations.
  Loop* loop() { return parts_.loop; }
  IoThreads* io_threads() { return parts_.io_threads; }
  ChecksumThread* checksum_thread() { return parts_.checksum_thread; }
  ClientCounters* counters() { return parts_.counters; }
  Completions* completions() { return parts_.completions; }
  Views* views() { return parts_.views; }
  NodeLinks& links() { return links_; }
  NodeGrants& grants() { return grants_; }
  PutCredits& put_credits() { return put_credits_; }
  uint64_t open_tag(ClientOp* op, uint32_t sub);
  void close_tag(uint64_t tag) { tags_.erase(tag); }
  /// Sets the number of ready layers of the fetch `op`.
  void set_layers(const ClientOp& op, uint32_t layers);
  /// Calls the operation's slice(), once per turn, until it returns false. Operations that were
  /// scheduled earlier finish first.
  void schedule_slices(OpId op);
  void end_later(OpId op, Status why);
  void finished(ClientOp* op, Completion completion);

  // TransportHandler.
  void on_peer(PeerId peer, std::span<const std::byte, 16> secret) override;
  void on_message(PeerId peer, const Message& message) override;
  bool accept_write(PeerId peer, const IncomingWrite& write,
                    std::vector<uint32_t>* crc_runs) override;
  void on_write(PeerId peer, const IncomingWrite& write) override;
  Status accept_read(PeerId peer, uint64_t tag, std::span<const RemoteSpan> spans) override;
  void on_peer_closed(PeerId peer, const Status& why) override;
  void on_out_of_reach(PeerId peer, uint64_t tag) override;

  // NodeSet::Listener.
  void slot_added(NodeSession* session) override;
  void session_up(uint32_t node) override;
  void session_skipped(uint32_t node, const Status& why) override;

 private:
  struct TagOwner {
    ClientOp* op = nullptr;
    uint32_t sub = 0;
  };
  ClientOp* find(OpId op);
  /// Also null if the tag belongs to an operation on another node.
  const TagOwner* find_tag(uint32_t node, uint64_t tag);
  void start(ClientOp* op);
  /// Runs `send` when the session is up, if the node takes the messages of version 0.2.
  void when_up(uint32_t node, std::function<void()> send);
  void run_slice();
  void count(const Completion& completion);
  bool waited_in_vain(const ClientOp& op, const Completion& completion);
  void measure(const ClientOp& op, const Completion& completion);
  void measure_prefetch(const ClientOp& op, Completion* completion);
  void judge_delivery(const ClientOp& op, const Completion& completion, bool given_up);
  void report(const ClientOp::Head& head, proto::LoadReport message);
  /// Oldest first. `node`: only operations on that node.
  std::vector<ClientOp*> all(bool started, std::optional<uint32_t> node = std::nullopt);

  const Parts parts_;
  NodeLinks links_;
  NodeGrants grants_;
  PutCredits put_credits_;
  std::unordered_map<uint64_t, std::unique_ptr<ClientOp>> live_;  // by OpId, parts too
  std::unordered_map<uint64_t, TagOwner> tags_;
  struct Delivered {
    uint64_t bytes = 0;  // so far
    Nanos at{0};         // of the last ones
  };
  std::vector<Delivered> delivered_;                                         // by node
  std::unordered_map<uint32_t, std::vector<std::function<void()>>> unsent_;  // by node
  uint64_t next_tag_ = 1;
  uint64_t next_part_ = 1;
  std::deque<OpId> slices_;  // at most one entry per operation
  bool closed_ = false;
  std::function<void()> idle_;
};
}  // namespace terrace
