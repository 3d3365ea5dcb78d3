// The session of one client, and the base class of its operations. Loop thread only.
#pragma once
#include <array>
#include <atomic>
#include <cstdint>
#include <memory>
#include <string>
#include <unordered_map>
#include <utility>

#include "base/loop/io_threads.h"
#include "base/loop/loop.h"
#include "proto/message_kind.h"
#include "server/node/accounting/client_account.h"
#include "server/node/cluster/delay_cause.h"
#include "server/node/config/config.h"
#include "server/node/requests/counters.h"
#include "server/node/requests/lease_table.h"
#include "server/node/requests/namespace_table.h"
#include "server/node/requests/pacer.h"
#include "storage/chunk_store.h"
#include "transport/transport.h"

namespace google::protobuf {
class MessageLite;
}

namespace terrace {

class DeviceLoanTable;
class HeartbeatLink;
class IndexService;
class LinkReports;
class ServerCredentials;
class NodeEvents;
class NodeProblems;
class NodePurges;
class PromptAdvisor;
class PromptObserver;
struct ControllerLinkMetrics;
class RdmaTransport;
class ScanQueue;
class ShmTransport;
class ViewTable;

/// The parts of the node that operations use. It outlives all operations.
struct NodeContext {
  const NodeConfig* config = nullptr;
  const ServerCredentials* credentials = nullptr;
  const IndexService* index = nullptr;           // the one inside the node; null: none
  const ControllerLinkMetrics* fleet = nullptr;  // null: the node has no controller
  const HeartbeatLink* cluster = nullptr;        // null: the node joins none
  Loop* loop = nullptr;
  IoThreads* io_threads = nullptr;  // null: the loop does all itself
  ChunkStore* store = nullptr;
  Transport* transport = nullptr;
  NamespaceTable* namespaces = nullptr;
  NodeCounters* counters = nullptr;
  NodeEvents* events = nullptr;
  PromptObserver* prompts = nullptr;
  PromptAdvisor* advisor = nullptr;
  LinkReports* reports = nullptr;
  NodePurges* purges = nullptr;
  NodeProblems* problems = nullptr;
  Pacer* pacer = nullptr;
  ScanQueue* scans = nullptr;
  ShmTransport* shm = nullptr;  // null without shared memory, like the next two
  ViewTable* views = nullptr;
  DeviceLoanTable* device_loans = nullptr;
  RdmaTransport* rdma = nullptr;  // null without RDMA
  /// The node shuts down and refuses new operations. Any thread may read it.
  std::atomic<bool> draining{false};

  /// The maximum of pinned bytes per namespace. Without the option, an eighth of the larger of DRAM
  /// and NVMe. Loop thread only.
  uint64_t pinned_quota() const;
};

using Secret = std::array<std::byte, 16>;

/// Who has opened a session.
struct SessionCaller {
  std::string tenant;
  std::string client{};         // for logs
  std::string name{};           // for metrics
  std::string host{};           // its address
  TokenConfig token{};          // without a digest if the node needs no tokens
  bool is_on_own_host = false;  // as the client says
};

class Session;

/// One request that takes more than one turn of the loop. Its session owns it, by tag. It calls
/// finished() once, when nothing that it started is in flight any more, and is destroyed on a later
/// turn.
class Operation {
 public:
  Operation(NodeContext* context, Session* session, OpKind kind, OpPriority priority, uint64_t tag);
  virtual ~Operation();
  Operation(const Operation&) = delete;
  Operation& operator=(const Operation&) = delete;

  virtual void start() = 0;
  /// Ends the operation early: it starts nothing new, but still replies and calls finished().
  /// Further calls have no effect.
  virtual void cancel(StatusCode why) = 0;
  uint64_t tag() const { return tag_; }
  OpPriority priority() const { return priority_; }

 protected:
  /// Calls cancel(kDeadlineExceeded) after `deadline_ms`, or after the node's maximum if that is
  /// shorter or `deadline_ms` is 0.
  void arm_deadline(uint32_t deadline_ms);
  void reply(MessageKind kind, const google::protobuf::MessageLite& body);
  /// Counts the result and returns the operation to its session.
  void finished(StatusCode code);
  /// How long an engine has waited for this operation; 0 if none does.
  Nanos waited() const;
  Nanos age() const { return context_->loop->now() - started_; }
  /// A load ends early while it waits for `cause`.
  void note_stop(DelayCause cause, uint32_t deadline_ms);

  NodeContext* const context_;
  Session* const session_;

 private:
  const OpKind kind_;
  const OpPriority priority_;
  const uint64_t tag_;
  const Nanos started_;
  Timer deadline_;
};

class Session {
 public:
  Session(NodeContext* context, SessionCaller caller, const Secret& secret);
  ~Session();

  const std::string& tenant() const { return caller_.tenant; }
  const std::string& client() const { return caller_.client; }
  const TokenConfig& token() const { return caller_.token; }
  /// As LinkReports::Link.
  const std::pair<std::string, std::string>& link() const { return link_; }
  const Secret& secret() const { return secret_; }
  PeerId peer() const { return peer_; }
  /// Tells the clients apart. `stated`: PromptUsed::client, which earlier releases leave out.
  uint64_t client_number(uint64_t stated) const {
    return stated != 0 ? stated : static_cast<uint64_t>(peer_);
  }
  bool connected() const { return connected_; }
  /// Whether the secret was used. It opens one connection, even if that has ended.
  bool was_connected() const { return was_connected_; }
  void connected_as(PeerId peer);
  /// True on the first call only: the node creates queue pairs for a session once.
  bool claim_queue_pairs() { return !std::exchange(queue_pairs_claimed_, true); }
  LeaseTable& leases() { return leases_; }
  ClientAccount& account() { return account_; }

  /// Rights to compute, by the tag of the operation that received them. They end with the session.
  void add_right(uint64_t tag, HeldRight right) { rights_[tag] = std::move(right); }
  void release_right(uint64_t tag) { rights_.erase(tag); }
  size_t rights() const { return rights_.size(); }

  /// Null: this session has not opened the namespace.
  const Namespace* find_namespace(uint32_t id) const;
  /// kPermissionDenied: this session has not opened the namespace.
  StatusOr<const Namespace*> opened_namespace(uint32_t id) const;
  void add_namespace(std::shared_ptr<const Namespace> ns);
  /// The tenant's sharing domain. kNoDomain until the session opens a namespace.
  DomainId domain() const { return domain_; }

  void reply(MessageKind kind, uint64_t tag, const google::protobuf::MessageLite& body);
  /// Starts `operation`. On an error the caller replies. kInvalidArgument: its tag is in use.
  /// kResourceExhausted: the session has too many operations, or the node has too many for this
  /// priority. Under load the node refuses stores first, then prefetches.
  Status start(std::unique_ptr<Operation> operation);
  Operation* find_operation(uint64_t tag);
  void operation_finished(uint64_t tag);
  /// The connection has ended: cancels every operation. `idle` runs once, when no operation is
  /// left.
  void disconnected(std::function<void()> idle);
  size_t operations() const { return operations_.size(); }
  uint32_t puts() const { return puts_; }
  void put_began() { ++puts_; }
  void put_ended() { --puts_; }
  uint32_t lists() const { return lists_; }
  void list_began() { ++lists_; }
  void list_ended() { --lists_; }

 private:
  NodeContext* const context_;
  const SessionCaller caller_;
  const std::pair<std::string, std::string> link_;
  const Secret secret_;
  PeerId peer_{};
  bool connected_ = false;
  bool was_connected_ = false;
  bool queue_pairs_claimed_ = false;
  LeaseTable leases_;
  ClientAccount account_;
  std::unordered_map<uint64_t, HeldRight> rights_;
  std::unordered_map<uint32_t, std::shared_ptr<const Namespace>> namespaces_;
  std::unordered_map<uint64_t, std::unique_ptr<Operation>> operations_;
  DomainId domain_ = kNoDomain;
  uint32_t puts_ = 0;   // running operations that are puts
  uint32_t lists_ = 0;  // running operations that are lists
  std::function<void()> idle_;
};
}  // namespace terrace
