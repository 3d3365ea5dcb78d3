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
#include "client/ops/client_op.h"
#include "client/ops/completions.h"
#include "client/ops/joined_operations.h"
#include "client/ops/node_grants.h"
#include "client/ops/put_credits.h"
#include "client/plan/rates.h"
#include "client/session/node_links.h"

namespace terrace {

class Operations final : public TransportHandler, public NodeSession::Listener {
 public:
  struct Parts {
    Loop* loop;
    Completions* completions;
    OpenedNamespaces* namespaces;
    ClientCounters* counters;
    Views* views;
    Measurements* measurements;
    std::function<void(uint32_t node, Status)> first_attempt;
    std::shared_ptr<SlabOpener> accelerator;  // may be null
    IoThreads* io_threads;                    // may be null
  };
  explicit Operations(Parts parts);
  ~Operations();
  /// Must be called once, before all other calls.
  void bind(ClientTransports* transports, std::span<NodeSession* const> sessions);

  // Called by Client::Core.
  void submit(std::unique_ptr<ClientOp> op);
  /// Submits one operation as parts, each on its node. `head` describes the whole operation.
  void submit_joined(const ClientOp::Head& head, Join join,
                     std::vector<std::unique_ptr<ClientOp>> parts);
  void cancel(OpId op);
  void source_ready(OpId op, uint32_t item, uint32_t first, uint32_t count);
  /// Tells the node that the keys were used. This is not an operation, and the message may get
  /// lost.
  void touch(NamespaceId ns, uint32_t node, std::span<const ChunkKey> keys);
  /// As Client::report_output(). The message may get lost, too.
  void report_output(NamespaceId ns, uint32_t node, const ChunkKey& last, uint32_t tokens);
  /// Ends all operations as kCancelled. `idle` runs once when no operation is left.
  void close(std::function<void()> idle);

  // Called by operations.
  Loop* loop() { return parts_.loop; }
  IoThreads* io_threads() { return parts_.io_threads; }
  ClientCounters* counters() { return parts_.counters; }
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

  // NodeSession::Listener.
  void session_up(uint32_t node) override;
  void session_skipped(uint32_t node, const Status& why) override;
  void first_attempt(uint32_t node, const Status& result) override {
    parts_.first_attempt(node, result);
  }

 private:
  struct TagOwner {
    ClientOp* op = nullptr;
    uint32_t sub = 0;
  };
  ClientOp* find(OpId op);
  /// Also null if the tag belongs to an operation on another node.
  const TagOwner* find_tag(uint32_t node, uint64_t tag);
  void start(ClientOp* op);
  void send_touch(NamespaceId ns, uint32_t node, proto::TouchKeys* body);
  void run_slice();
  void publish(Completion completion);
  void count(const Completion& completion);
  bool waited_in_vain(const ClientOp& op, const Completion& completion);
  void measure(const ClientOp& op, const Completion& completion);
  /// Oldest first. `node`: only operations on that node.
  std::vector<ClientOp*> all(bool started, std::optional<uint32_t> node = std::nullopt);

  const Parts parts_;
  NodeLinks links_;
  NodeGrants grants_;
  PutCredits put_credits_;
  JoinedOperations joined_;
  std::unordered_map<uint64_t, std::unique_ptr<ClientOp>> live_;  // by OpId, parts too
  std::unordered_map<uint64_t, TagOwner> tags_;
  struct Delivered {
    uint64_t bytes = 0;  // so far
    Nanos at{0};         // of the last ones
  };
  std::vector<Delivered> delivered_;  // by node
  uint64_t next_tag_ = 1;
  std::deque<OpId> slices_;  // at most one entry per operation
  bool closed_ = false;
  std::function<void()> idle_;
};
}  // namespace terrace
