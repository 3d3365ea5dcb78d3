// Starts the operations of the engine and of the library itself. It checks their arguments on the
// caller's thread, chooses one node or the routing over several, and posts them to the loop.
// Thread-safe.
#pragma once
#include "client/memory/redirection.h"
#include "client/routing/routed_lookup.h"
#include "client/submit/client_loop.h"

namespace terrace {

class MemoryRegistration;  // client/memory/memory_registration.h

class Submitter {
 public:
  using Info = std::shared_ptr<const NamespaceInfo>;
  /// Both outlive the submitter.
  Submitter(ClientTables* tables, ClientLoop* loop) : tables_(*tables), loop_(*loop) {}
  /// That of a client, for tools that move objects. It lives as long as the client.
  static Submitter* of(Client* client);

  // As in Client.
  StatusOr<RegionId> register_memory(std::span<std::byte> memory);
  Status unregister_memory(RegionId region);
  StatusOr<OpId> lookup_prompt(std::span<const PromptPart> parts, const PromptOptions& options);
  StatusOr<OpId> lookup_named(std::vector<NamedPart> parts, const PromptOptions& options);
  StatusOr<OpId> describe(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  StatusOr<OpId> lookup(NamespaceId ns, std::span<const ChunkKey> keys,
                        const LookupOptions& options);
  StatusOr<OpId> match_prefix(NamespaceId ns, std::span<const GroupKeys> groups,
                              const LookupOptions& options);
  StatusOr<OpId> put(NamespaceId ns, std::span<const PutItem> items, const PutOptions& options);
  StatusOr<OpId> generate_or_wait(NamespaceId ns, const ChunkKey& key,
                                  const GenerateOptions& options);
  void release_right(const ComputeRight& right);
  StatusOr<OpId> prefetch(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  StatusOr<OpId> erase(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options);
  StatusOr<OpId> erase_chunks(NamespaceId ns, std::span<const ChunkKey> keys,
                              const OpOptions& options);
  StatusOr<OpId> prefetch_chunks(NamespaceId ns, std::span<const ChunkKey> keys, KvForm form,
                                 const OpOptions& options);
  StatusOr<OpId> list(NamespaceId ns, const std::string& cursor, uint32_t limit,
                      const OpOptions& options);
  Status source_ready(OpId put, uint32_t item, uint32_t first, uint32_t count);
  void cancel(OpId op);
  void release(LeaseId lease);
  void touch(NamespaceId ns, std::span<const ChunkKey> keys, KeyHint hint = KeyHint::used);
  void report_output(NamespaceId ns, const ChunkKey& last, uint32_t tokens);
  void add_hints(NamespaceId ns, std::span<const ChunkKey> keys, NodeId holder);
  void release_views(std::span<const ViewId> views);

  /// As in Client. `redirection` needs may_redirect(), and lives until the completion.
  StatusOr<OpId> fetch(NamespaceId ns, std::span<const FetchItem> items,
                       const FetchOptions& options, Redirection redirection = {});
  /// Whether a CPU stores the bytes of every fetch.
  bool may_redirect() const { return tables_.config.data_path != DataPath::rdma; }
  /// As in Client. `range`, unless it is empty: the caller reads only these bytes of each object.
  /// A view from NVMe may then have no more than their units.
  StatusOr<OpId> view(NamespaceId ns, std::span<const ChunkKey> keys, const OpOptions& options,
                      Tier tier, ByteRange range = {});
  /// As register_memory(), for memory of a device that only RDMA uses. `checksums` outlives the
  /// operations on the region.
  StatusOr<RegionId> register_device_memory(const RdmaTransport::DeviceMemory& memory,
                                            ChecksumDevice* checksums);
  /// Runs the task on the loop. Only while an operation keeps the loop open.
  void on_loop(Task task) { loop_.post_with_retry(std::move(task)); }
  Fallbacks* fallbacks() const { return &tables_.fallbacks; }
  /// As SharedRegion::set().
  void share_region(RegionId region, std::span<std::byte> memory, Fd file);
  /// kFailedPrecondition: forked or closed. kUnavailable: all nodes are skipped. kInvalidArgument.
  Status check_submit(const OpOptions& options) const;
  const OpenedNamespaces& namespaces() const { return tables_.namespaces; }
  /// For each key, whether a node that the client reaches over shared memory may have it.
  std::vector<bool> on_this_host(const BlockBatch& batch) const;
  /// For each key, the slot from which a load will probably read it, or kNoSlot. Empty: the client
  /// has only one node.
  std::vector<uint32_t> sources_of(const BlockBatch& batch) const;
  /// Whether it is one of several nodes, and on another host.
  bool is_remote(NodeId node) const;
  /// Whether the node to which a put of this block will probably go, or from which a fetch will
  /// probably read it, reaches the device's memory. If not, that operation ends with
  /// kFailedPrecondition.
  bool home_reaches_device(const ChunkKey& key, NodeId home) const;
  bool source_reaches_device(const ChunkKey& key, const PromptPlace& place) const;
  /// The slot of the node that had the key last, or kNoSlot.
  uint32_t holder_of(const ChunkKey& key) const;

 private:
  StatusOr<RegionId> run_registration(const std::shared_ptr<MemoryRegistration>& registering);
  StatusOr<Info> check_chunks(NamespaceId ns, size_t keys, const OpOptions& options) const;
  /// The slot of the only node that the operation may use. Nullopt: the client chooses among
  /// several. Errors of check_submit(), and kUnavailable: `options.node` is not one of the client's
  /// nodes.
  StatusOr<std::optional<uint32_t>> direct_slot(const OpOptions& options) const;
  StatusOr<ClientOp::Head> begin(NamespaceId ns, const OpOptions& options,
                                 std::vector<uint32_t> put_sections);
  StatusOr<OpId> post(const ClientOp::Head& head, Task submit);
  StatusOr<OpId> submit(std::unique_ptr<ClientOp> op, uint32_t slot, NamespaceId ns,
                        const OpOptions& options, std::vector<uint32_t> put_sections = {});
  StatusOr<OpId> submit_routed(std::shared_ptr<RoutedOp> op, NamespaceId ns,
                               const OpOptions& options, std::vector<uint32_t> put_sections = {});
  Status check_prompt(size_t parts, size_t keys, const PromptOptions& options) const;
  StatusOr<OpId> submit_search(std::vector<SearchPart> parts, const PromptOptions& options,
                               SearchKind kind);

  ClientTables& tables_;
  ClientLoop& loop_;
};
}  // namespace terrace
