// The SDK: everything that an inference engine needs to use Terrace.
//
//   auto client = terrace::Client::open({.endpoints = {"10.0.0.1:7410", "10.0.0.2:7410"}});
//   auto ns = (*client)->open_namespace("llama-8b", fingerprint);
//   auto region = (*client)->register_memory(kv_memory);
//   auto op = (*client)->fetch(*ns, items, {});
//   auto ready = (*client)->wait_layer(*op, layer, 5s);   // or poll layers_ready
//   auto result = (*client)->wait(*op, 5s);
//
// Rules for all calls:
// - All calls are thread-safe. Submitting calls never block and never use the network. They copy
//   the description of the work, borrow the data memory, and return an OpId or an error.
// - Every operation completes exactly once, by its deadline, also if the node dies or freezes. The
//   client never calls the engine: the engine takes completions with wait() or drain(), and an
//   eventfd is readable while completions wait.
// - After completion the client and the nodes do not access the operation's memory any more. This
//   holds for every result, also for cancelled and expired operations.
// - Any node may hold any key, and the client finds it (docs/design/placement.md). An operation has
//   one id, one completion, and one code per key in the order of the keys. If a node is lost, a put
//   goes to another node, and a fetch to another copy; without one, only that node's keys fail. The
//   client skips a node that has been silent for a second.
// - The codes kNotFound, kDataLoss, kAborted, kUnavailable and kDeadlineExceeded of a key mean that
//   the engine must compute it. If a key's code is not kOk, its destination bytes are undefined,
//   except for kNotFound, which leaves them unchanged.
// - No call throws. Fork before the first client opens. If the parent has one, the child's calls on
//   it and the child's open() return kFailedPrecondition.
#pragma once
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"
#include "base/identity.h"
#include "base/region.h"
#include "base/status.h"
#include "client/named_types.h"
#include "client/pool_types.h"
#include "client/prompt_types.h"
#include "client/types.h"

namespace terrace {

class ControlChannel;      // client/session/control_channel.h
struct PlannedLoadReport;  // client/planned_load.h

/// A device for ClientConfig::device:
/// - "cpu": host memory.
/// - "cuda:N": the GPU with this ordinal. Loads the NVIDIA driver's library.
/// - "test" or "test:MS": host memory that behaves like a GPU at its worst, for tests of engines.
///   Each copy runs up to MS milliseconds late (default 10).
/// kInvalidArgument: another name. kUnavailable: no driver, or no such GPU; the message says which.
StatusOr<std::shared_ptr<EngineDevice>> open_device(std::string_view name);

class Client {
 public:
  /// Connects to the nodes, and to the other members of their cluster; blocks for at most
  /// open_timeout. One node must answer, unless the config has open_without_node. Nodes that do not
  /// answer within one second after the first are skipped until they do. kInvalidArgument: the
  /// config. kUnavailable: no node answers. kUnauthenticated. kFailedPrecondition: another protocol
  /// version; the message names both.
  static StatusOr<std::unique_ptr<Client>> open(const ClientConfig& config);
  /// For tests: uses the given control channels, one for each endpoint.
  static StatusOr<std::unique_ptr<Client>> open(
      const ClientConfig& config, std::vector<std::unique_ptr<ControlChannel>> controls);
  /// Calls close().
  ~Client();
  /// Ends all operations in flight as kCancelled, and returns when the engine's memory is not
  /// accessed any more. Frees the rings, also those in a GPU. The engine can still take
  /// completions until the client is destroyed. Idempotent.
  void close();

  // Control calls. They block for at most open_timeout.

  /// Opens `name` in the client's tenant on every node, and creates it where it does not exist. A
  /// node that does not answer now gets the namespace when it is reachable again.
  /// kFailedPrecondition if the namespace exists with another fingerprint; the message names the
  /// field and both values. With open_without_node, operations report that if no node answers now.
  StatusOr<NamespaceId> open_namespace(const std::string& name, const Fingerprint& fingerprint);
  /// As open_namespace(), for chunks that may be stored as a hot and a cold part
  /// (client/hot_cold.h). `planes` cover each byte of a chunk once. Empty: each K and V plane of
  /// the geometry is [tokens][heads][head_dim]. lookup_prompt(), estimate() and the calls for
  /// blocks or chunks treat both parts as one chunk; all other calls see raw objects. The name must
  /// differ from that of a plain namespace. kInvalidArgument: the planes, or a type other than bf16
  /// and f16.
  StatusOr<NamespaceId> open_coded_namespace(const std::string& name,
                                             const Fingerprint& fingerprint,
                                             std::span<const CodedPlane> planes = {});
  /// Opens the namespace for the runs of `ns`. A run is one object with `chunks` consecutive chunks
  /// of a prompt. It begins at a multiple of `chunks`, and has the key of its last chunk. So a key
  /// must depend on all tokens before it. From now on lookup_prompt() also finds the chunks of `ns`
  /// in runs, in parts without `trailing`, and batches may have BlockBatch::runs. Other calls take
  /// the result as a namespace of long chunks. Errors of open_namespace(). kInvalidArgument:
  /// `chunks` is not from 2 to 1,024, `ns` has no tokens_per_chunk, or a run would exceed 1 GiB.
  StatusOr<NamespaceId> open_runs(NamespaceId ns, uint32_t chunks);
  /// Registers host memory for operations. `memory` must stay mapped until unregister_memory() has
  /// returned OK or the client is closed. kResourceExhausted: over kRegionsPerSessionMax, or over
  /// RLIMIT_MEMLOCK (the message says what to do). kDeadlineExceeded: a network card needs longer
  /// than both open_timeout and 30 s plus 1 s for each GiB.
  StatusOr<RegionId> register_memory(std::span<std::byte> memory);
  /// Ends the registration. kFailedPrecondition while an operation uses the region; kNotFound if it
  /// is not registered.
  Status unregister_memory(RegionId region);

  // Keys of a namespace that this client has opened.

  /// The keys of the full chunks of `tokens`. A partial last chunk has no key. `shard` is the
  /// tensor-parallel rank, `extra` anything else that changes the KV, such as a LoRA adapter.
  StatusOr<std::vector<ChunkKey>> prefix_keys(NamespaceId ns, std::span<const uint32_t> tokens,
                                              uint32_t shard = 0,
                                              std::string_view extra = {}) const;
  /// The keys of the chunks' layer inputs: for each layer, what an engine multiplies to get K and
  /// V, so that it can compute them in place of loading them. These objects are optional. They are
  /// stored and evicted apart from the chunks, in their namespace, and list() returns them too. Put
  /// and fetch take them with `layer_input_bytes` in their options. `token_bytes`: of one token's
  /// input to one layer. kInvalidArgument: a namespace of raw objects, or inputs that are too large
  /// for one object.
  StatusOr<std::vector<ChunkKey>> layer_input_keys(NamespaceId ns, std::span<const ChunkKey> keys,
                                                   uint32_t token_bytes) const;
  /// As in the namespace's geometry. 0: its objects belong to no prompt.
  StatusOr<uint32_t> tokens_per_chunk(NamespaceId ns) const;
  /// The key of a raw object. kInvalidArgument: `key` has more than kRawKeyBytesMax bytes.
  StatusOr<ChunkKey> raw_key(NamespaceId ns, std::string_view key) const;

  // Submitting calls. Common errors:
  // - kInvalidArgument: for example a fragment outside its region, a pool that does not match the
  //   geometry, or too many keys. The message names the limit.
  // - kResourceExhausted: operations_max operations are in flight, or the engine has not taken 4
  //   times as many completions.
  // - kFailedPrecondition: the client is closed, or this process was forked.
  // - kUnavailable: all nodes are skipped. The client skips a node after three failures in a row
  //   and probes it in the background.
  //
  // With several nodes, the keys of a namespace with tokens_per_chunk are those of a prompt, in its
  // order. A lookup that some node answers is OK, and the blocks of a lost node are kNotFound.

  StatusOr<OpId> lookup(NamespaceId ns, std::span<const ChunkKey> keys,
                        const LookupOptions& options);
  /// Finds the longest prefix, and all shorter ones, for which every group has the keys that it
  /// needs. Chunks of a node that does not answer count as missing.
  StatusOr<OpId> match_prefix(NamespaceId ns, std::span<const GroupKeys> groups,
                              const LookupOptions& options);
  /// Looks up all keys of one request: those of all ranks and KV cache groups, in any namespaces.
  /// The first part should have a key for every block. Completion::keys has one entry per key, part
  /// after part. The nodes learn from it as one prompt, and Completion::place says where the
  /// prompt's new blocks belong.
  StatusOr<OpId> lookup_prompt(std::span<const PromptPart> parts, const PromptOptions& options);
  /// The same for named blocks. Each shard counts as a part for the limits. Completion::keys has
  /// one entry per name: it is found if all shards have it, and has the bytes of the first shard.
  StatusOr<OpId> lookup_named(std::vector<NamedPart> parts, const PromptOptions& options);
  /// For copies between nodes: Completion::descriptions and key_codes, from `options.node`.
  StatusOr<OpId> describe(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  StatusOr<OpId> fetch(NamespaceId ns, std::span<const FetchItem> items,
                       const FetchOptions& options);
  StatusOr<OpId> put(NamespaceId ns, std::span<const PutItem> items, const PutOptions& options);
  /// Sections [first, first + count) of item `item` are ready to be read. For a put with
  /// sources_ready = false. kNotFound if the put has ended.
  Status source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count);
  /// For a chunk that no node has. Among all clients of all nodes with a common shared tier, one
  /// gets the right to compute the chunk. The others wait for the chunk until their deadline.
  /// Results:
  /// - OK with a right: compute the chunk, put it with Durability::shared, then call
  ///   release_right().
  /// - OK without a right: the chunk exists now; fetch it.
  /// - kDeadlineExceeded: another client is still computing it.
  /// - kUnavailable: there is no shared tier, or it does not answer.
  /// After an error the engine can compute the chunk itself, which is always correct. A right ends
  /// after options.hold or with the session, and then another client can get one. If the node was
  /// killed, that takes until its lease in the shared tier expires.
  StatusOr<OpId> generate_or_wait(NamespaceId ns, const ChunkKey& key,
                                  const GenerateOptions& options);
  /// Ends the right after the chunk was put, or if it will not be. Another client can then get the
  /// right. Reports no errors.
  void release_right(const ComputeRight& right);
  /// Makes the nodes bring the objects from NVMe or the shared tier to DRAM, for a fetch that
  /// follows. That fetch may begin at any moment, and shares the reads. No byte goes to the client,
  /// and the hit ratio does not count the call. Its priority is always Priority::prefetch. The code
  /// of a key is kOk: DRAM has it now, until it is evicted like any object; kNotFound;
  /// kResourceExhausted: DRAM has no space for it, or the node is overloaded; kFailedPrecondition:
  /// its node is too old for this call; or an error as for a fetch.
  StatusOr<OpId> prefetch(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  /// Erases on all nodes. If one does not answer, the status says so, because it may have a copy.
  StatusOr<OpId> erase(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  /// As erase() and prefetch(), for up to kPromptKeysMax chunks and with one code for each. In a
  /// coded namespace they include the cold parts, except for a prefetch in KvForm::hot. A missing
  /// cold part is no error. kInvalidArgument: the options name a node.
  StatusOr<OpId> erase_chunks(NamespaceId ns, std::span<const ChunkKey> keys,
                              const OpOptions& options);
  StatusOr<OpId> prefetch_chunks(NamespaceId ns, std::span<const ChunkKey> keys, KvForm form,
                                 const OpOptions& options);
  /// Lists at most `limit` (<= 512) objects after `cursor`, one node after the other, each in its
  /// own order. An object with copies appears once for each. A page may be short or empty; the end
  /// is reached only when the returned cursor is empty. If a node fails, the status reports it and
  /// the cursor continues at the next node.
  StatusOr<OpId> list(NamespaceId ns, const std::string& cursor, uint32_t limit,
                      const OpOptions& options);
  /// Returns pointers to objects in the node's memory, without a copy. Only over shared memory
  /// (DataPath::shm). Each key gets a view or one of these codes: kNotFound; kFailedPrecondition:
  /// it is in a slower tier, so fetch it; kResourceExhausted: the node's quota of views is used up,
  /// so release some, or fetch. A view pins the object's bytes until release_view() or the end of
  /// the session. If memory is scarce, the node may revoke it earlier. So copy the bytes, then
  /// call view_valid(), then use the copy. An engine that computes on the viewed bytes themselves
  /// must not use views. The engine must take the completion, because it holds the views.
  StatusOr<OpId> view(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  /// As view(), for copies in the device memory of a node on this host. The client opens the memory
  /// with CUDA IPC through ClientConfig::accelerator. kFailedPrecondition: the key has no copy in
  /// device memory (a fetch may create one), or the node's `hbm_tenant` is not this tenant. Copy
  /// the bytes to your own blocks on a stream, wait for the stream, then call view_valid(). CUDA
  /// has no read-only mapping, so the memory is mapped writable: an engine that writes to it
  /// damages data that other engines of the tenant read. Release views soon, because the node
  /// cannot resize its HBM tier before.
  StatusOr<OpId> device_view(NamespaceId ns, std::span<const ChunkKey> keys,
                             const OpOptions& options);
  /// Whether all bytes that were read from the view before this call are those of the object. False
  /// after the view was revoked or released, or if its node is lost. Does not use the network.
  bool view_valid(ViewId view) const;
  /// Reads the whole view and compares it with the object's checksums. kDataLoss: they differ.
  /// kAborted: the view was revoked. kNotFound: it was released.
  Status verify(ViewId view) const;
  /// Ends the view. The engine must not read it any more, because the node may reuse the memory at
  /// once.
  void release_view(ViewId view);
  /// The mappings that contain this client's views. An engine can register each mapping once with
  /// its GPU (kernels/host_registration.h) and copy directly from views; see docs/sdk/gpu.md. A
  /// mapping is listed before the completion of its first view can be taken. It is removed from the
  /// list after the node has reclaimed the memory or the session has ended, once no view uses it.
  /// Then unregister the mapping and destroy `held`, because until then the system cannot free the
  /// memory. `held` may outlive the client. A listed mapping does not mean that its views are
  /// valid: call view_valid() for each view.
  std::vector<ViewMemory> view_memory() const;
  /// Changes whenever the result of view_memory() changes. An engine can check it after each
  /// completion.
  uint64_t view_memory_version() const;
  /// Requests an early end of the operation. It still completes once, as kCancelled or with its
  /// result.
  void cancel(OpId op);
  /// Ends a lease, so that the node may evict the objects. Reports no errors.
  void release(LeaseId lease);
  /// Tells the nodes which chunks a request has used, loaded and stored ones, in prefix order. Only
  /// the first kKeysPerRequestMax keys count. The first chunk becomes the most recently used one,
  /// so LRU eviction removes the end of a prefix before its beginning. A hint: it reports no
  /// errors.
  void touch(NamespaceId ns, std::span<const ChunkKey> keys);
  /// For tools that move objects: in a cluster of more than 16 nodes, lets searches for prompts
  /// with these keys (at most kKeysPerRequestMax) ask `holder`. A hint: it reports no errors.
  void add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder);
  /// Tells the nodes how many tokens the engine has generated for a request. `last` is the key of
  /// the request's last full chunk. A hint for the eviction policy: it reports no errors.
  void report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens);
  /// Tells the nodes that their conversation has a later checkpoint than these objects. Those of
  /// the type kCheckpointType then have a lower value, unless a client uses them again.
  /// A hint: it reports no errors.
  void report_replaced(NamespaceId ns, std::span<const ChunkKey> keys);
  /// Tells the nodes that the engine's GPU holds these chunks or runs of a prompt, with all their
  /// shards. Give the keys of one shard, in prefix order, and only if the prompt's lookup had a
  /// Completion::claim_stamp. A full node then evicts them first, until their next use and for at
  /// most 120 s. Before the engine drops them, it must touch() them, look them up, and save the
  /// missing ones with that stamp. A hint: it reports no errors.
  void claim(NamespaceId ns, std::span<const ChunkKey> keys);

  // Blocks of a paged KV cache in the memory of ClientConfig::device, which may be a GPU. These are
  // submitting calls for any number of keys, and need no registered memory. The completion has one
  // code per key, batch after batch. They never wait for the engine's stream. kFailedPrecondition:
  // the config has no device.

  /// Loads chunks into their blocks. The device reads the memory of a node on this host itself.
  /// Other bytes are verified in the load ring first. After the completion, and for the layers that
  /// layers_ready() counts, work on any stream sees the bytes. The deadline counts the time in
  /// which the load waits for a node or for room in the ring, not that in which it waits for the
  /// device. One of several nodes holds at most five eighths of the ring.
  StatusOr<OpId> load_blocks(std::span<const BlockBatch> batches, const BlockOptions& options);
  /// Gathers the blocks into the save ring with one launch, then stores them. The engine must not
  /// change the blocks before blocks_gathered(). If the ring fills up, the remaining keys get
  /// kResourceExhausted, unless the save is BlockOptions::in_parts. Several saves to one node of
  /// another host take at most three quarters of the ring, if the client has further nodes.
  StatusOr<OpId> save_blocks(std::span<const BlockBatch> batches, const BlockOptions& options);
  /// As load_blocks() and save_blocks(). The calling thread only records the engine's stream. A
  /// thread of the client derives the keys and plans the copies, so the completion also reports
  /// batches that do not match their pools. It has one code per block: the first error of a shard.
  /// kInvalidArgument: DeviceOrder::event is set.
  StatusOr<OpId> load_named(std::vector<NamedBlocks> batches, const BlockOptions& options);
  StatusOr<OpId> save_named(std::vector<NamedBlocks> batches, const BlockOptions& options);
  /// Whether the device has read all blocks of a save. Lock-free. Not valid after the completion
  /// was taken.
  bool blocks_gathered(OpId save) const { return layers_ready(save) > 0; }
  /// For a self-test: gathers the blocks `from` into the save ring, and scatters them to the blocks
  /// `to` of the same pool. Ignores the keys, and needs no node. Blocks until the device is done.
  /// In a coded namespace the device decodes them, and the client measures how fast.
  /// kResourceExhausted: the ring has no room. kInternal: the device failed.
  Status copy_blocks(const BlockBatch& from, std::span<const uint32_t> to,
                     const DeviceOrder& after);

  // Load or compute? These calls neither block nor use the network.

  /// Compares loading with computing for the chunks of one prompt: `keys` in prefix order, `found`
  /// what lookup() or match_prefix() returned for them (Completion::keys). The client measures each
  /// tier of each node with every fetch of Priority::load, and the engine reports its own speed
  /// with report_compute(). Until then the plan is to load what is stored. kInvalidArgument: a
  /// namespace of raw objects, or another number of keys than of `found` or of layer inputs.
  StatusOr<Estimate> estimate(NamespaceId ns, std::span<const ChunkKey> keys,
                              std::span<const KeyInfo> found, const EstimateOptions& options) const;
  /// The engine computed the first `tokens` tokens of a prompt in this time, without any loaded KV.
  /// Call it after each such prefill. Ignores 0 tokens and times of 0 or less.
  void report_compute(uint64_t tokens, std::chrono::nanoseconds elapsed);
  /// What this client has measured, as text. An engine whose workers load can pass their rates() to
  /// the client of its scheduler, which has measured no load itself.
  std::string rates() const;
  /// Takes over what is newer in the rates() of another client with the same nodes. Ignores other
  /// text.
  void add_rates(std::string_view rates);

  // Completions.

  /// The number n of ready layers of a fetch: layers 0 to n - 1 of the need order are complete and
  /// verified for all keys that are not lost. The engine may read their bytes at once. Lock-free. 0
  /// for an unknown operation. After its completion was taken, the result is the last number or 0.
  /// A raw object counts as one layer.
  ///
  /// If a key fails while its node still works, the number stays at the first incomplete layer of
  /// that key until the node has finished its other keys. After that, or at once if the node is
  /// lost or skipped, the key is lost: keys_lost() lists it before layers_ready() passes its
  /// layers. So an engine that polls must call keys_lost() after layers_ready(), and must not read
  /// the bytes of lost keys. wait_layer() makes this check itself.
  uint32_t layers_ready(OpId fetch) const;
  /// The lost keys of a fetch, as indexes of its items. After the fetch has ended, these are all
  /// items whose code is not kOk. Before that, only a fetch over several nodes can have lost keys.
  /// kNotFound: unknown operation, or its completion was taken; use its key_codes then. An error
  /// does not mean that no key was lost.
  StatusOr<std::vector<uint32_t>> keys_lost(OpId fetch) const;
  /// Blocks until layers_ready(fetch) > layer, or until the operation has ended. OK: the layer is
  /// ready for every key. If a key is lost, returns the reason of the first one; if
  /// layers_ready(fetch) > layer then, the layer is ready for all keys except keys_lost(fetch), and
  /// the engine can continue with those. kDeadlineExceeded: not ready after `timeout`. If the
  /// operation has ended without the layer, returns the operation's error.
  Status wait_layer(OpId fetch, uint32_t layer, std::chrono::milliseconds timeout);
  /// Readable while completions wait. The client owns the descriptor.
  int event_fd() const;
  /// Takes up to out.size() completions and returns their number. Does not block.
  size_t drain(std::span<Completion> out);
  /// Blocks until the operation has completed and takes its completion; drain() will not return it.
  /// kNotFound: unknown operation, or its completion was taken. kDeadlineExceeded: not complete
  /// after `timeout`; the operation continues.
  StatusOr<Completion> wait(OpId op, std::chrono::milliseconds timeout);

  ClientStatistics statistics() const;
  /// The fast paths of the device that this client cannot take, each with its cause, cost and cure.
  /// The log has each as a warning. Thread-safe.
  std::vector<std::string> device_fallbacks() const;
  /// Adds a prompt to the statistics. PlannedLoad::finish() does it.
  void count_plan(const PlannedLoadReport& report);
  /// The members of the cluster, or else the config's endpoints in their order.
  std::vector<NodeInfo> nodes() const;

 private:
  friend class Submitter;
  class Core;
  explicit Client(std::unique_ptr<Core> core);
  std::unique_ptr<Core> core_;
};
}  // namespace terrace
