// The values of the SDK's calls: the configuration, the options and items of operations, and their
// results. client/terrace.h includes this file.
#pragma once
#include <array>
#include <atomic>
#include <chrono>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"
#include "base/geometry.h"
#include "base/identity.h"
#include "base/node_id.h"
#include "base/prompt_position.h"
#include "base/region.h"
#include "base/retention.h"
#include "base/status.h"
#include "client/estimate_types.h"

namespace terrace {

class Accelerator;   // kernels/accelerator.h
class EngineDevice;  // kernels/engine/engine_device.h
class OpObserver;    // client/ops/op_observer.h

enum class OpId : uint64_t {};
enum class LeaseId : uint64_t {};  // 0 if there is none
inline constexpr LeaseId kNoLease{0};
enum class ViewId : uint64_t {};  // 0 if there is none

/// Priority in the node's queues, most urgent first.
enum class Priority : uint8_t { load = 0, prefetch = 1, store = 2 };

/// The transport for data. `automatic`: shared memory if the node is on this host and offers it,
/// else TCP, also if shared memory fails. `rdma`: the same with RDMA in place of TCP; see the
/// transport option rdma_on_own_host. `tcp` and `shm` use only that transport. `automatic` never
/// selects RDMA, because RDMA registers the engine's memory, which needs RLIMIT_MEMLOCK.
enum class DataPath : uint8_t { automatic, tcp, shm, rdma };
inline constexpr size_t kDataPaths = 4;

struct ClientConfig {
  /// The control ports of the nodes as host or host:port, with port 7410 by default; at most
  /// kNodesMax (64). An IPv6 address with a port needs brackets. A string may also be a list such
  /// as "a, b", or a URL such as "grpc://a:7410". If one of them has joined a cluster, the
  /// client uses all members of that cluster, so one name is enough. Their order does not matter.
  std::vector<std::string> endpoints = {"127.0.0.1:7410"};
  std::string tenant = "default";
  std::string token{};  // may be empty only if the node runs with --dev
  DataPath data_path = DataPath::automatic;
  uint32_t data_connections = 2;  // over TCP, per node, 1 to 15
  std::chrono::milliseconds open_timeout{5'000};
  std::chrono::milliseconds default_deadline{10'000};  // for operations without their own
  uint32_t operations_max = 1024;  // in flight; above this, calls return kResourceExhausted
  bool verify = true;              // check every delivered byte; disable only for measurements
  /// The CPUs for the client's data thread, e.g. "0-3,8"; empty: any CPU. The thread checks the
  /// received bytes and, over shared memory, copies them. Give it its own core, near the memory
  /// that it fills.
  std::string cpus{};
  /// How long the data thread polls after its last event before it sleeps, at most 1 s. Polling
  /// occupies the core.
  std::chrono::microseconds poll_for{0};
  /// The engine's GPU, for device_view(). kernels/cuda_accelerator.h creates one. If null,
  /// device_view() is refused.
  std::shared_ptr<Accelerator> accelerator{};
  /// The client's name in the nodes' metrics, for example that of the engine's host or pod; at most
  /// 64 bytes of printable ASCII. Empty: its address. Clients with the same name count together.
  std::string name{};
  /// File that holds the token, in place of `token`. Each session reads it again, so a token can be
  /// renewed while the engine runs.
  std::string token_file{};
  /// Use TLS for control calls and for data over TCP: PEM file with the CAs that sign the nodes'
  /// certificates. Each session reads the files again. Empty: no encryption.
  std::string tls_ca_file{};
  std::string tls_certificate_file{};  // of this client, if the nodes ask for one
  std::string tls_key_file{};
  /// The name in the nodes' certificates. Empty: the host of each endpoint.
  std::string tls_name{};
  /// Client::open() succeeds also when no node answers within open_timeout or all nodes are full,
  /// and open_namespace() without a node. Operations then end at once with kUnavailable until a
  /// node answers. For engines that must start without their cache.
  bool open_without_node = false;
  /// File in which the client keeps the measured speeds of nodes and engine (Client::estimate) from
  /// one run to the next. It reads the file when it opens, and writes it when it closes and every
  /// five minutes. Empty: each run measures anew.
  std::string rates_file{};
  /// Threads that move and check bytes for the client's data thread, at most 64. 1: the
  /// data thread itself. 0: 1 with fewer than eight CPUs, else a sixteenth of them, from 2 to 8.
  /// Over TCP a thread needs a data connection. Where 0 gives 1, a second thread still
  /// takes a part of long fetches over shared memory, and another the checksums of long TCP puts.
  uint32_t io_threads = 0;
  /// The device whose memory holds the engine's KV cache, from open_device(). If null,
  /// load_blocks() and save_blocks() are refused. It also serves device_view() if `accelerator` is
  /// null.
  std::shared_ptr<EngineDevice> device{};
  /// Pinned host memory for blocks on their way to the device, and from it; at least 4 KiB each.
  /// Loads wait for room in their ring. A save drops the blocks that find no room in its ring.
  uint64_t load_ring_bytes = uint64_t{256} << 20;
  uint64_t save_ring_bytes = uint64_t{1} << 30;
  bool follow_cluster = true;  // false: use only the endpoints, also if they belong to a cluster
  /// How long a lookup waits for a silent node that is not known to hold its keys; 1 ms to 10 s.
  /// After Client::report_compute() it waits only as long as computing the missing tokens takes,
  /// but at least a quarter of this time.
  std::chrono::milliseconds node_patience{40};
  /// Memory through which the client copies stored prefixes to the node that gets the rest of their
  /// prompt, and hot ones to other nodes. Allocated for the first copy. 0: it copies nothing.
  uint64_t copy_buffer_bytes = uint64_t{64} << 20;
  /// RDMA ports such as "mlx5_0,mlx5_1:2", at most 8; all of them are used. Or a filter as in
  /// NCCL_IB_HCA: "mlx5" (a prefix), "=mlx5_0,mlx5_1" (exact names), "^mlx5_2" (all others). Of the
  /// ports that pass it, or of all if this is empty, the client uses the nearest to `device`.
  std::string rdma_devices{};
  /// Further options of RDMA, TCP and shared memory, with the names that a node has for them, such
  /// as "rdma_gid_index=3, tcp_socket_buffer_bytes=4MiB". `terraced --help` lists them.
  std::string transport_options{};
  /// The most processors (SMs) of a GPU that one copy or decode launch uses; 1 to 1024.
  uint32_t copy_processors = 16;
  /// Over RDMA, place the rings in the GPU's memory if its self-test passes.
  bool gpu_direct = true;
  /// Over TCP, a session opens its data connections with its first fetch or put. False: with the
  /// session, so that open() fails if they do not work.
  bool data_connections_on_demand = true;
  Status validate() const;
};

struct OpOptions {
  /// From now; 0: the client's default. The node shortens it to its `operation_deadline_max_ms`.
  std::chrono::milliseconds deadline{0};
  Priority priority = Priority::load;
  uint64_t user_tag = 0;           // returned in the completion
  OpObserver* observer = nullptr;  // for the library's own operations; engines leave it null
  /// From the lookup of the prompt, if another client made it (Completion::place). A client
  /// remembers what its own lookups have found.
  PromptPlace place{};
  NodeId node = kAnyNode;  // use only this node (NodeInfo::id); for tools
};

struct LookupOptions : OpOptions {
  std::chrono::milliseconds lease{0};  // at most 60 s; 0: no lease, and eviction ignores the lookup
  /// The nodes leave this lookup out of their hit ratio. For a lookup before a put, or a check.
  bool uncounted = false;
};

/// The keys of one KV cache group, and which of them a prefix needs (for hybrid attention).
struct GroupKeys {
  std::span<const ChunkKey> keys;  // one per chunk of the prefix, first to last
  uint32_t trailing = 0;           // 0: a prefix needs all its keys; n: only its last n
};

/// One plane of an engine's paged KV cache: block b is the `block_bytes` bytes at `offset + b *
/// block_stride` of `region`. A pool is a list of segments, one for each K and V plane of the
/// namespace's geometry, in any order. It can describe every layout in which one block of one plane
/// is contiguous: layers apart or together, K and V apart or interleaved by block, tokens or heads
/// first. Layer inputs have one plane for each layer, with SectionKind::auxiliary.
struct PoolSegment {
  uint16_t layer = 0;
  SectionKind kind = SectionKind::k_plane;
  RegionId region{};
  uint64_t offset = 0;
  uint64_t block_stride = 0;  // bytes, at least block_bytes
  uint64_t block_bytes = 0;   // tokens per block * bytes per token of the plane
};

/// One object to fetch into registered memory. The destination is given either by `fragments` or,
/// in a namespace of chunks, by `block_ids`.
struct FetchItem {
  ChunkKey key;
  std::span<const Fragment> fragments{};  // destinations, in any order; may leave gaps
  /// The blocks of the options' pool that receive the chunk, first token to last. A block must not
  /// appear twice in one fetch. The client does not check that the blocks of different segments do
  /// not overlap in memory.
  std::span<const uint32_t> block_ids{};
};

struct FetchOptions : OpOptions {
  LeaseId lease = kNoLease;             // from a lookup; prevents eviction until the fetch
  std::span<const PoolSegment> pool{};  // for items with block_ids
  bool uncounted = false;               // as in LookupOptions
  /// The items are layer inputs, not chunks: their keys are those of Client::layer_input_keys() for
  /// this number of bytes per token and layer. They do not count in the nodes' hit ratio.
  uint32_t layer_input_bytes = 0;
  /// The engine waits for no layer before the end. The nodes then send object after object, which
  /// is faster for small planes. Raw objects always come like that.
  bool by_object = false;
  /// If not null, the fetch adds the bytes that it has verified while it runs. It must live until
  /// the completion.
  std::atomic<uint64_t>* bytes_arrived = nullptr;
};

/// One object to store from registered memory. The object's logical bytes are its sections one
/// after the other, without padding. The source is given either by `fragments`, which must cover
/// these bytes exactly once, or by `block_ids`, the blocks of the options' pool with the chunk's
/// tokens.
struct PutItem {
  ChunkKey key;
  /// Empty: those of the namespace's full chunk, or of its layer inputs.
  std::span<const SectionSpec> sections{};
  std::span<const Fragment> fragments{};
  std::string_view raw_key{};  // raw objects: the engine's own key, which list() returns
  std::span<const uint32_t> block_ids{};
  /// How long computing the object again would take. This depends on its position in the prompt,
  /// because a later chunk attends to more tokens. The node's policy weighs it against the object's
  /// bytes and the probability of its use. 0: unknown, so the node estimates it from the size.
  uint64_t recompute_us = 0;
  float importance = 1;  // 0 to 1: the share of recompute_us that the object's loss would cost
  /// Priority, TTL, pin and tags. Ignored if the object exists already.
  Retention retention{};
  /// The block before this one in its prompt. Without a `place`, the object goes to the node on
  /// which this client has seen its parent.
  std::optional<ChunkKey> parent{};
  /// For a copy: that of the object's description. A node refuses the copy with kAborted if a
  /// purge that selects the object has come since.
  std::optional<uint64_t> purge_stamp{};
  /// Ignored if the object exists already. Client::save_named() derives it from the names.
  PromptPosition position{};
  /// For the second save of a claimed object: Completion::claim_stamp. A node refuses the put with
  /// kAborted if a purge that selects the object has come since, or a maximum age.
  std::optional<uint64_t> claim_stamp{};
  /// For a copy, in place of `position`: that of the object's description. A node ignores it unless
  /// the client's token has any_tenant.
  PromptPosition stored_position{};
};

struct PutOptions : OpOptions {
  PutOptions() { priority = Priority::store; }  // use `load` if a decode step waits for the put
  std::span<const PoolSegment> pool{};          // for items with block_ids
  Durability durability = Durability::memory;   // what status OK guarantees
  /// False: the node reads a section only after source_ready() has named it. The engine can then
  /// store each layer as soon as it is computed.
  bool sources_ready = true;
  uint32_t layer_input_bytes = 0;  // as in FetchOptions
  bool copy = false;               // another node has the objects too, so these are evicted first
  /// An object with the same key is replaced, and the new one keeps its pin and durability. A node
  /// of an earlier release answers kAlreadyExists instead.
  bool replace = false;
};

struct GenerateOptions : OpOptions {
  /// The right expires after this time, so it must be longer than computing and storing the chunk
  /// takes. At most 10 minutes.
  std::chrono::milliseconds hold{60'000};
};

/// The right to compute one chunk. Among all clients of all nodes with a common shared tier, one
/// client has it at a time.
struct ComputeRight {
  uint64_t id = 0;     // 0 if there is none
  uint64_t token = 0;  // higher than that of every earlier holder
  uint32_t node = 0;
  explicit operator bool() const { return id != 0; }
};

/// One object in the result of list().
struct ObjectEntry {
  ChunkKey key;
  std::string raw_key;
  KeyInfo info;
};

/// One section of an object in a view. The pieces are in the order of its bytes.
struct ViewedSection {
  SectionSpec spec;
  std::vector<std::span<const std::byte>> pieces;
};
/// Pointers to an object in the node's memory, which is mapped read-only, or in its device memory.
struct ObjectView {
  ViewId id{};             // 0 if there is no view; the key's code has the reason
  bool on_device = false;  // device addresses: for kernels and device copies, not for the CPU
  std::vector<ViewedSection> sections;
  /// Both 0 in the views of Client, which show whole objects. Loads of blocks also use views of a
  /// range: `sections` then have the bytes from `offset` on, of an object of `object_bytes`.
  uint64_t offset = 0, object_bytes = 0;
};

/// A part of the node's memory that contains views, mapped read-only into this process.
struct ViewMemory {
  uint64_t id = 0;                    // of this mapping; never reused by this client
  std::span<const std::byte> memory;  // whole pages
  std::shared_ptr<const void> held;   // keeps the memory mapped while any copy of it exists
};

/// What describe() says of an object: all that a put of a copy needs beside the bytes.
struct ObjectDescription {
  std::vector<SectionSpec> sections;
  std::string raw_key;
  uint64_t recompute_us = 0;
  float importance = 1;
  Retention retention;  // with the time that is left as its TTL
  std::optional<ChunkKey> parent;
  Durability durability = Durability::memory;  // that it has now
  double value = 0;                            // by its node's policy: the lowest is evicted first
  std::optional<uint64_t> purge_stamp{};       // nullopt: the node knows no purges
  /// With the node's names of the units, which differ from those that a put states.
  PromptPosition position{};
};

struct Completion {
  OpId op{};
  uint64_t user_tag = 0;
  Status status;  // the first error; kNotFound only if there was no other error
  /// fetch, put, erase, view: one per item. kAlreadyExists: a put found the object stored.
  std::vector<StatusCode> key_codes;
  std::vector<KeyInfo> keys;         // lookup, match_prefix: one per key
  std::vector<ObjectEntry> entries;  // list
  std::vector<ObjectView> views;     // view: one per key
  std::string cursor;                // list: where to continue; empty only at the end
  uint32_t longest = 0;              // match_prefix: length of the longest prefix, in chunks
  std::vector<bool> restorable;      // match_prefix: [i]: i + 1 chunks can be restored
  LeaseId lease = kNoLease;          // lookup, match_prefix
  ComputeRight right;                // generate_or_wait: if there is none, the chunk exists
  uint64_t bytes = 0;                // delivered and verified, or stored
  std::array<uint64_t, kTierCount> tier_bytes{};  // part of `bytes` read from each tier
  std::chrono::nanoseconds elapsed{0};            // from submit to completion
  PromptPlace place{};                            // lookup, match_prefix, lookup_prompt
  std::vector<ObjectDescription> descriptions{};  // describe: one per key
  std::vector<bool> runs{};  // lookup_prompt: [i]: the prompt's run i is stored as a run
  /// lookup_prompt, if it is counted. Present: the prompt's home node asks for Client::claim().
  std::optional<uint64_t> claim_stamp{};
};

struct ClientStatistics {  // totals since open
  uint64_t operations = 0, completed_ok = 0, misses = 0, expired = 0, cancelled = 0, failed = 0;
  uint64_t bytes_fetched = 0, bytes_stored = 0, bytes_verified = 0;
  uint64_t crc_failures = 0, puts_deduplicated = 0, reconnects = 0;
  // Of planned loads (client/planned_load.h), compared with computing the whole prompt.
  std::array<uint64_t, kPlanKinds> plans{};  // prompts, by PlanKind
  uint64_t prefill_saved_us = 0;             // of the prompts that were ready sooner
  uint64_t prefill_lost_us = 0;              // of those that were ready later
  uint64_t chunks_given_up = 0;              // loads that came too late, or failed
  uint64_t bytes_in_vain = 0;                // delivered for chunks that were then computed
  // Of load_blocks() and save_blocks().
  uint64_t scatters = 0, gathers = 0;  // launches on the device
  uint64_t bytes_from_views = 0;       // that the device read from a node's DRAM or HBM itself
  // With several nodes.
  uint64_t failovers = 0;     // parts of operations that went on at another node
  uint64_t nodes_late = 0;    // times that a lookup went on without a silent node
  uint64_t bytes_copied = 0;  // from one node to another
  // Of coded namespaces.
  uint64_t chunks_coded = 0;                    // saved as a hot and a cold part
  uint64_t chunks_exact = 0, chunks_hot = 0;    // decoded from both parts; from the hot one alone
  uint64_t cold_missing = 0, cold_foreign = 0;  // wanted, but not there; cut or of another writer
  // Of the device.
  uint64_t bytes_gpu_direct = 0;  // that RDMA moved to or from its memory
  uint64_t device_fallbacks = 0;  // the number of Client::device_fallbacks()
  // Of RDMA. A path is a pair of ports in one session.
  uint64_t rdma_paths_up = 0, rdma_paths_down = 0;  // now; those that are down wait for a retry
  uint64_t rdma_paths_skipped = 0;                  // attempts to connect a path that failed
  uint64_t rdma_path_failures = 0;                  // of paths that had worked
  uint64_t rdma_paths_restored = 0;                 // by a retry
  uint64_t rdma_spare_paths = 0;   // over a slow or distant port, because no other pair worked
  uint64_t rdma_strict_ports = 0;  // now: ports that refuse relaxed ordering
};

/// A node's description of itself at the start of its session, and the state of that session.
struct NodeInfo {
  std::string node_id;
  std::string version;
  uint64_t boot_id = 0;
  DataPath data_path = DataPath::automatic;  // of the current session; automatic: none yet
  std::string endpoint{};                    // as in the config, always with a port
  bool up = false;                           // has a session now
  NodeId id = kAnyNode;
  NodeState state = NodeState::up;  // in the cluster view, like the next two
  double weight = 1;
  std::string failure_domain{};
  std::string index_endpoint{};  // HOST:PORT of the index service that it names; empty: none
};
}  // namespace terrace
