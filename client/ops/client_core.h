// The implementation of Client: the loop thread, a worker thread for each node, and the calls,
// which check their arguments on the engine's thread before they post to the loop. Thread-safe.
#pragma once
#include <condition_variable>
#include <functional>
#include <future>
#include <mutex>
#include <thread>

#include "client/memory/regions.h"
#include "client/memory/views.h"
#include "client/ops/completions.h"
#include "client/ops/core_pool_context.h"
#include "client/ops/operations.h"
#include "client/ops/split_by_node.h"
#include "client/plan/rates.h"
#include "client/pool/pool_transfers.h"
#include "client/session/control_channel.h"
#include "client/session/counters.h"
#include "client/session/namespaces.h"
#include "client/session/session.h"
#include "client/session/worker.h"
#include "client/terrace.h"

namespace terrace {

class Client::Core {
 public:
  /// One control channel for each endpoint.
  Core(const ClientConfig& config, std::vector<std::unique_ptr<ControlChannel>> controls);
  /// close() must have been called.
  ~Core();
  /// Starts the threads and waits until a node answers.
  Status open();
  /// After open(), if the config has a device. `client` is the owner of this object.
  Status open_pool(Client* client);
  /// kFailedPrecondition: no device, or a forked child.
  StatusOr<PoolTransfers*> pool() const;
  void close();
  /// False in a forked child. The child must not use the loop or the threads.
  bool in_this_process() const;
  /// kFailedPrecondition in a forked child.
  Status check_process() const;

  StatusOr<NamespaceId> open_namespace(const std::string& name, const Fingerprint& fingerprint);
  StatusOr<RegionId> register_memory(std::span<std::byte> memory);
  Status unregister_memory(RegionId region);
  StatusOr<std::vector<ChunkKey>> prefix_keys(NamespaceId ns, std::span<const uint32_t> tokens,
                                              uint32_t shard, std::string_view extra) const;
  StatusOr<std::vector<ChunkKey>> layer_input_keys(NamespaceId ns, std::span<const ChunkKey> keys,
                                                   uint32_t token_bytes) const;
  StatusOr<ChunkKey> raw_key(NamespaceId ns, std::string_view key) const;

  // client/ops/submit.cc
  StatusOr<OpId> lookup(NamespaceId ns, std::span<const ChunkKey> keys,
                        const LookupOptions& options);
  StatusOr<OpId> match_prefix(NamespaceId ns, std::span<const GroupKeys> groups,
                              const LookupOptions& options);
  StatusOr<OpId> fetch(NamespaceId ns, std::span<const FetchItem> items,
                       const FetchOptions& options);
  StatusOr<OpId> put(NamespaceId ns, std::span<const PutItem> items, const PutOptions& options);
  StatusOr<OpId> generate_or_wait(NamespaceId ns, const ChunkKey& key,
                                  const GenerateOptions& options);
  void release_right(const ComputeRight& right);
  StatusOr<OpId> erase(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  StatusOr<OpId> list(NamespaceId ns, const std::string& cursor, uint32_t limit,
                      const OpOptions& options);

  StatusOr<OpId> view(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options,
                      bool device);

  Status source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count);
  void cancel(OpId op);
  void release(LeaseId lease);
  void touch(NamespaceId ns, std::span<const ChunkKey> keys);
  void report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens);
  void release_view(ViewId view);
  const Views& views() const { return views_; }

  // client/ops/estimate.cc
  StatusOr<Estimate> estimate(NamespaceId ns, std::span<const ChunkKey> keys,
                              std::span<const KeyInfo> found, const EstimateOptions& options) const;
  void report_compute(uint64_t tokens, Nanos elapsed);
  std::string rates() const;
  void add_rates(std::string_view rates);

  Completions& completions() { return completions_; }
  ClientStatistics statistics() const { return counters_.snapshot(); }
  void count_plan(const PlannedLoadReport& report);
  std::vector<NodeInfo> nodes() const;

 private:
  using Info = std::shared_ptr<const NamespaceInfo>;
  using MakePart = std::function<StatusOr<std::unique_ptr<ClientOp>>(const Share& share)>;
  /// The client's state for one node. Control calls block, so each node has its own worker thread:
  /// a node that does not answer delays no other node.
  struct Node {
    std::unique_ptr<ControlChannel> control;
    std::unique_ptr<Worker> worker;
    NodeSession* session = nullptr;  // lifetime as loop_ below
  };
  void run(std::promise<Status>* started);
  void close_on_loop(std::promise<void>* closed);
  /// Saves the measured rates on a worker thread, and again after kSavePeriod.
  void keep_rates(Timer* again);
  Status save_rates() const;
  /// Posts `task`, and retries while the mailbox is full.
  void post_with_retry(Task task);
  /// Runs `work` on the loop for each node's session, and waits until it is done.
  void for_sessions(const std::function<void(NodeSession*)>& work);
  /// Sleeps. Only for calls that may block.
  static void pause_caller(Nanos time);
  void first_attempt(uint32_t node, const Status& result);
  Status first_answers();
  struct Opening;
  void open_on_worker(uint32_t node, const Info& info, Nanos timeout,
                      const std::shared_ptr<Opening>& opening);
  void open_when_reachable(uint32_t node, const Info& info, NamespaceId ns);
  StatusOr<NamespaceId> open_on_all(const Info& info, Nanos timeout);
  bool skipped(uint32_t node) const {
    return nodes_[node].session->state() == NodeSession::State::skipped;
  }
  bool all_skipped() const;
  /// kFailedPrecondition (forked, closed).
  Status check_usable() const;
  /// Errors of check_usable(), and kUnavailable: all nodes are skipped; kInvalidArgument.
  Status check_submit(const OpOptions& options) const;
  StatusOr<std::unique_ptr<ClientOp>> make_fetch(const Info& info, std::span<const FetchItem> items,
                                                 const Share& share, const FetchOptions& options);
  StatusOr<std::unique_ptr<ClientOp>> make_put(const Info& info, std::span<const PutItem> items,
                                               const Share& share, const PutOptions& options,
                                               std::vector<uint32_t>* sections);
  StatusOr<ClientOp::Head> begin(NamespaceId ns, const OpOptions& options,
                                 std::vector<uint32_t> put_sections);
  StatusOr<OpId> submit(std::unique_ptr<ClientOp> op, NamespaceId ns, const OpOptions& options,
                        std::vector<uint32_t> put_sections = {});

  // client/ops/submit_by_node.cc

  /// kUnavailable: all the nodes of these shares are skipped.
  Status check_reachable(std::span<const Share> shares) const;
  /// Submits one operation. `make` creates its part for each share, in the order of the shares. A
  /// single part is submitted as a whole operation. `put_sections`, for a put, is read after `make`
  /// has filled it in.
  StatusOr<OpId> submit_shares(Join::Parts join, NamespaceId ns, const OpOptions& options,
                               const MakePart& make, std::vector<uint32_t>* put_sections = nullptr);
  /// The same for requests that consist of keys.
  StatusOr<OpId> submit_keys(
      NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options,
      const std::function<std::unique_ptr<ClientOp>(std::span<const ChunkKey>)>& make,
      std::function<void(Completion*)> conclude = nullptr);

  const ClientConfig config_;
  const pid_t pid_;
  const SystemClock clock_;
  const Rendezvous owners_;
  std::vector<Node> nodes_;  // in the order of config_.endpoints; its size never changes
  ClientCounters counters_;
  OpenedNamespaces namespaces_;
  MemoryTable regions_;
  Completions completions_;
  Views views_;
  Measurements measurements_;
  std::unique_ptr<CorePoolContext> pool_context_;  // both are null without a device
  std::unique_ptr<PoolTransfers> pool_;
  std::atomic<bool> closed_{false};
  std::mutex close_mutex_;  // one close() at a time
  std::mutex open_mutex_;
  std::condition_variable answered_;
  std::vector<Status> first_answers_;  // in order of arrival; guarded by open_mutex_
  std::promise<void> released_;        // set when the destructor no longer uses the loop

  // The loop thread creates and destroys these objects. They are set from a successful open() until
  // the destructor.
  Loop* loop_ = nullptr;
  Operations* operations_ = nullptr;
  ClientTransports* transports_ = nullptr;
  std::thread thread_;
};
}  // namespace terrace
