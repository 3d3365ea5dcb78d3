// An operation for which the client must find or choose the nodes. It runs parts, each of which is
// an operation on one node, and has one completion. The engine's thread creates it; after that only
// the loop thread uses it.
#pragma once
#include <functional>
#include <memory>
#include <unordered_map>

#include "client/ops/operations.h"
#include "client/routing/copy_job.h"
#include "client/routing/earlier_turns.h"
#include "client/routing/key_places.h"
#include "client/session/node_set.h"

namespace terrace {

/// What a client tells the nodes of some keys.
enum class KeyHint : uint8_t { used, replaced, claimed };

/// All outlive the operations.
struct RoutingContext {
  Operations* operations = nullptr;
  const NodeSet* nodes = nullptr;
  KeyPlaces* places = nullptr;
  EarlierTurns* turns = nullptr;
  const Measurements* measurements = nullptr;
  Nanos patience{0};                  // ClientConfig::node_patience
  std::function<void(CopyJob)> copy;  // empty: the client makes no copies
  uint64_t client_number = 0;         // PromptUsed::client
};

/// In a cluster that is too large to ask all nodes, tells the keys' hint owners that `holder` has
/// them.
void send_holder_hints(Operations* operations, const NodeList& nodes, NamespaceId ns,
                       std::span<const ChunkKey> keys, NodeId holder);

class RoutedOp : public std::enable_shared_from_this<RoutedOp> {
 public:
  virtual ~RoutedOp() = default;
  /// `finished` runs once, on a later turn.
  void start(const RoutingContext* context, const ClientOp::Head& head,
             std::function<void(Completion)> finished);
  /// Ends the operation early. It starts no more parts.
  virtual void cancel(const Status& why) = 0;
  virtual void source_ready(uint32_t /*item*/, uint32_t /*first*/, uint32_t /*count*/) {}

 protected:
  virtual void on_start() = 0;
  void finish(Completion completion);
  const RoutingContext& context() const { return *context_; }
  Operations& operations() const { return *context_->operations; }
  const ClientOp::Head& head() const { return head_; }

 private:
  const RoutingContext* context_ = nullptr;
  ClientOp::Head head_;
  std::function<void(Completion)> finished_;
};

/// The routed operations in flight. Loop thread.
class RoutedOps {
 public:
  explicit RoutedOps(RoutingContext context) : context_(std::move(context)) {}
  void submit(const ClientOp::Head& head, const std::shared_ptr<RoutedOp>& op);
  /// Null: no routed operation in flight has the id.
  RoutedOp* find(OpId op) const;
  /// Cancels all operations. `idle` runs once when none is left.
  void close(std::function<void()> idle);

  /// As Client::touch(), report_replaced() or claim(), and Client::report_output(). The messages
  /// may get lost.
  void touch(NamespaceId ns, std::span<const ChunkKey> keys, bool prompts, KeyHint hint) const;
  void report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens) const;

 private:
  const RoutingContext context_;
  std::unordered_map<uint64_t, std::shared_ptr<RoutedOp>> live_;  // by OpId
  bool closed_ = false;
  std::function<void()> idle_;
};
}  // namespace terrace
