// The nodes that a client uses: the endpoints of its config, or the members of the cluster that one
// of them has joined. It keeps their sessions and follows the cluster view.
//
// Each endpoint has a slot, which it keeps until the client is destroyed. The rest of the client
// names a node by its slot.
#pragma once
#include <atomic>
#include <condition_variable>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "client/session/session.h"
#include "cluster/candidates.h"
#include "cluster/cluster_view.h"
#include "kernels/mutex.h"

namespace terrace {

struct NodeSlot {
  uint32_t index = 0;
  std::string endpoint;
  std::unique_ptr<ControlChannel> control;
  /// Control calls block, so each node has a thread of its own: a silent node delays no other.
  std::unique_ptr<Worker> worker;
  std::unique_ptr<NodeSession> session;  // from NodeSet::start() to NodeSet::stop()
};

/// The nodes at one moment. Value.
struct NodeList {
  std::vector<Candidate> candidates;
  std::vector<uint32_t> slots;  // of the candidates

  std::optional<uint32_t> index_of_slot(uint32_t slot) const;
  /// The node on which an object that belongs to no prompt is expected.
  uint32_t owner_of(const ChunkKey& key) const;
  /// These candidates take no puts, unless most nodes would then take none.
  void spare_from_puts(std::span<const uint32_t> slow);
};

class NodeSet final : public NodeSession::Listener {
 public:
  /// Called on the loop thread.
  class Listener {
   public:
    virtual void slot_added(NodeSession* session) = 0;
    virtual void session_up(uint32_t slot) = 0;
    /// Operations must not wait for the node.
    virtual void session_skipped(uint32_t slot, const Status& why) = 0;

   protected:
    ~Listener() = default;
  };
  struct Parts {
    Loop* loop = nullptr;
    ClientTransports* transports = nullptr;
    OpenedNamespaces* namespaces = nullptr;
    ClientCounters* counters = nullptr;
    Listener* listener = nullptr;
  };
  /// One channel for each endpoint. `config` outlives this object.
  NodeSet(const ClientConfig& config, std::vector<std::unique_ptr<ControlChannel>> controls);

  // Loop thread.
  /// Creates the sessions and connects.
  void start(const Parts& parts);
  /// Client::open() has waited long enough. `skip`: the nodes that have not answered yet.
  void end_opening(bool skip);
  /// Makes no attempts from now on.
  void close();
  /// Destroys the sessions. The loop has ended.
  void stop();

  // Any thread, between start() and stop().
  /// Waits until a node has answered, and then a moment for the others. Returns the first error if
  /// none has. A full node has the whole time to make room, unless the client opens without a node.
  Status wait_for_first_answers();
  /// After close(): ends the control calls and their threads.
  void stop_workers();
  /// The slot of the only node, if the client has one endpoint and no cluster.
  std::optional<uint32_t> only_slot() const;
  NodeList list() const;
  std::vector<NodeInfo> infos() const;
  /// Whether NodeSession::reaches_device() is true for this node, or for all with kAnyNode.
  bool reaches_device(NodeId node) const;
  /// kUnavailable: all nodes are skipped.
  Status check_any_reachable() const;
  std::vector<NodeSlot*> slots() const;
  /// By slot. Also before start().
  std::vector<std::string> endpoints() const;

  // NodeSession::Listener.
  void session_up(uint32_t slot, const std::optional<ClusterView>& view) override;
  void session_skipped(uint32_t slot, const Status& why) override;
  void first_attempt(uint32_t slot, const Status& result) override;
  bool has_other_nodes() const override { return !only_slot(); }
  bool has_session_besides(uint32_t slot) const override;
  uint64_t cluster_epoch() const override;

 private:
  struct Member {
    NodeSlot* slot = nullptr;
    ClusterMember about;
    NodeId id{};
    uint64_t domain = 0;
    bool keeps_hints = true;
  };
  using Roster = std::shared_ptr<const std::vector<Member>>;
  Roster roster() const;
  NodeSlot* add_slot(const std::string& endpoint, std::unique_ptr<ControlChannel> control);
  void add_session(NodeSlot* slot);
  void connect(NodeSlot* slot);
  NodeSlot* slot_for(const ClusterMember& member);
  std::vector<Member> choose_members();
  static void mark_hint_keepers(std::vector<Member>* members);
  void update_roster();
  void adopt(const ClusterView& view);
  void tick();
  std::vector<LinkFault> link_faults() const;
  void ask_for_view();
  void close_unused_sessions();

  const ClientConfig& config_;
  const std::string host_;
  const std::string host_name_;
  std::atomic<bool> single_;
  std::atomic<uint64_t> epoch_{0};

  // Loop thread.
  Parts parts_;
  ClusterView view_;
  std::vector<NodeSlot*> seeds_;  // of the config's endpoints
  std::map<std::string, NodeSlot*> by_endpoint_;
  Timer tick_{[this] { tick(); }};
  size_t polls_ = 0;
  bool opening_ = true;
  bool closed_ = false;

  mutable Mutex mutex_;
  std::condition_variable_any answered_;
  std::vector<std::unique_ptr<NodeSlot>> slots_ TERRACE_GUARDED_BY(mutex_);
  Roster roster_ TERRACE_GUARDED_BY(mutex_);
  /// By slot, of those that were asked to connect: the outcome of the first attempt.
  std::map<uint32_t, std::optional<Status>> first_answers_ TERRACE_GUARDED_BY(mutex_);
  Status first_error_ TERRACE_GUARDED_BY(mutex_);
  bool had_session_ TERRACE_GUARDED_BY(mutex_) = false;
};
}  // namespace terrace
