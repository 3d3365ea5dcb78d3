// The interface of the storage engine: finds, pins, reads, writes and erases the objects of a node.
//
// Call every function on the thread of the store's loop. Long operations use handles that the
// caller owns (ChunkReader, ChunkWriter) and an Op. If a function returns an error, the call was
// refused and its Op never completes. Otherwise the Op completes once, on a later turn of the loop.
// The store itself decides which tiers have an object and when it is demoted, promoted or evicted,
// and it handles device failures.
#pragma once
#include <sys/uio.h>

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <unordered_map>
#include <unordered_set>
#include <utility>
#include <vector>

#include "base/chunk_key.h"
#include "base/events/tier_change.h"
#include "base/loop/loop.h"
#include "base/loop/op.h"
#include "base/status.h"
#include "storage/dram/slab_address.h"
#include "storage/dram/slab_fd_store.h"
#include "storage/hbm/device_view.h"
#include "storage/index/metadata_store.h"
#include "storage/nvme/nvme_device.h"
#include "storage/policy/learned/learned_parameters.h"
#include "storage/policy/learned/prompt_use.h"
#include "storage/requests/chunk_reader.h"
#include "storage/requests/chunk_writer.h"
#include "storage/requests/object_traits.h"
#include "storage/shared/held_right.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"
#include "storage/types/object_info.h"
#include "storage/types/removal_log.h"
#include "storage/types/shadow_gains.h"
#include "storage/types/store_config.h"
#include "storage/types/store_metrics.h"
#include "storage/types/tenant_limit.h"
#include "storage/types/usage_table.h"

namespace terrace {

class IoThreads;
class Accelerator;
class ObjectCatalog;
class ObjectReads;
class Purger;
class Store;
class StoreAdmin;
struct StoreParts;

/// Protects one object from eviction, and keeps its bytes until destruction, even if the object is
/// erased meanwhile. Move-only. Must not outlive the store.
class Pin {
 public:
  Pin() = default;
  Pin(Pin&& other) noexcept;
  Pin& operator=(Pin&& other) noexcept;
  ~Pin();
  explicit operator bool() const { return catalog_ != nullptr; }
  /// A hint that its destruction follows. The cache misses of many pins then overlap.
  void will_end() const;

 private:
  friend class ChunkStore;
  Pin(ObjectCatalog* catalog, uint32_t entry) : catalog_(catalog), entry_(entry) {}
  ObjectCatalog* catalog_ = nullptr;
  uint32_t entry_ = 0;
};

class ChunkStore {
 public:
  /// Opens a store, and recovers what its tiers hold before it returns.
  ///
  /// `devices` and `metadata` must outlive the store. A store without an NVMe tier has neither.
  /// Objects on a missing device stay in the index as misses. `shared` is null for a store without
  /// a shared tier. With `retained.keeper`, which needs an NVMe tier, the contents of DRAM outlive
  /// the store: open() recovers what an earlier store left there, and assigns `retained.namespaces`
  /// to their domains. `accelerator` provides the memory of the HBM tier (config.hbm_bytes); null
  /// for a store without one.
  ///
  /// kInvalidArgument: the configuration; kResourceExhausted: memory; kDataLoss: the metadata
  /// cannot be read.
  static StatusOr<std::unique_ptr<ChunkStore>> open(const StoreConfig& config, Loop* loop,
                                                    std::vector<NvmeDevice> devices,
                                                    MetadataStore* metadata,
                                                    std::shared_ptr<SharedMedium> shared = nullptr,
                                                    RetainedSlabs retained = {},
                                                    std::shared_ptr<Accelerator> accelerator = {});
  ~ChunkStore();
  /// Refuses new operations, lets running ones finish and stops background work. With
  /// config.demote_on_close it then writes objects that only DRAM has to NVMe. `op` completes when
  /// the store can be destroyed.
  void close(Op* op);
  /// The functions for administrators: storage/maintenance/store_admin.h.
  StoreAdmin& admin();
  /// Purges and maximum ages: storage/maintenance/purger.h.
  Purger& purger();

  // Sharing domains.

  /// Sets the sharing domain whose slabs hold the namespace's objects. `domain` is the tenant's
  /// number: from 1, below kOwnDomainBit, and the same for all of its namespaces. Call this before
  /// the first object of the namespace enters DRAM, because objects that are already there stay in
  /// slabs of the former domain. A namespace that was never assigned is a domain of its own.
  void assign_domain(NamespaceId ns, DomainId domain);
  /// Sets the digest by which all nodes of a shared tier identify the namespace
  /// (shared_namespace_digest). Objects of a namespace without a digest are not shared. Does
  /// nothing without a shared tier.
  void name_namespace(NamespaceId ns, const NamespaceDigest& digest);
  /// Limits the stored bytes of these domains, beside config.tenant_bytes_max, and of no others.
  void limit_tenants(TenantLimits limits);
  /// What each domain has lost since the last call.
  Displacements take_displacements();
  DomainId domain_of(NamespaceId ns) const;
  /// The parent of a block in `blocks` may be a run in `runs`.
  void assign_runs(NamespaceId blocks, NamespaceId runs);
  /// Returns the slab that contains an address of resident bytes (ReadBuffer::pieces, memory()).
  /// O(1). The result is valid while the bytes are pinned, because slab, epoch and domain do not
  /// change before. nullopt: the address is outside the arena (a staging buffer), or the slab has
  /// no owner.
  std::optional<SlabAddress> slab_address_of(const std::byte* address) const;
  /// Returns a descriptor for readers of the slab's domain in other processes. They map `bytes` at
  /// `file_offset` read-only. A process with another user id cannot get write access through it.
  /// The store replaces a slab's memory before the slab may hold objects of another domain. Old
  /// mappings then show zeros, so a reader unmaps a slab when it receives a SlabAddress with
  /// another epoch. kInvalidArgument: no such slab; kFailedPrecondition: the slab has no owner;
  /// kUnavailable: there is no /proc; kResourceExhausted: no file descriptors are left.
  StatusOr<SlabDescriptor> export_slab(uint32_t slab);
  /// Gives the domain's slabs new memory, one after the other, so that the mappings of former
  /// readers show zeros. Their objects move to other slabs.
  void renew_slabs(DomainId domain);
  /// The slabs that still wait for that.
  size_t stale_slabs() const;
  using SlabListener =
      std::function<void(uint32_t slab, std::span<std::byte> memory, bool present)>;
  /// `listener` is told about the memory of slabs, so that it can register it with a transport. It
  /// is called with present = true for every populated slab: inside this call for those that exist,
  /// later for new ones. It is called with present = false before a slab's memory is replaced, and
  /// must have stopped using the memory when it returns. No object is in the slab at that time.
  /// There is one listener; nullptr removes it.
  void on_slab_memory(SlabListener listener);
  /// All staging buffers as one run of memory, for registration with a transport. The run never
  /// moves. Empty without an NVMe tier.
  std::span<std::byte> staging_memory();

  // Finding.

  /// Returns what the store knows of an object. nullopt: it is a miss. This counts neither as a use
  /// nor as a miss in the statistics (see touch() and count_miss()). An object that only the shared
  /// tier has, as far as this node knows, has 0 sections, because its header has not been read.
  std::optional<ObjectInfo> find(NamespaceId ns, const ChunkKey& key) const;
  /// find() for each key, but faster. `pins` (may be null) gets a pin() of each found object that
  /// the node's own tiers have.
  std::vector<std::optional<ObjectInfo>> find_all(NamespaceId ns, std::span<const ChunkKey> keys,
                                                  std::vector<Pin>* pins);
  /// This is no use either. nullopt: the node's own tiers do not have the object.
  std::optional<ObjectTraits> describe(NamespaceId ns, const ChunkKey& key) const;
  /// A hint that calls with these keys follow. They then find their objects faster.
  void will_find(NamespaceId ns, std::span<const ChunkKey> keys) const;
  /// The same for open_resident(), with a few dozen keys.
  void will_open(NamespaceId ns, std::span<const ChunkKey> keys) const;
  /// Counts a use of each of these keys, which are in prefix order. The last key is touched first,
  /// so that the beginning of a prefix outlives its end. The policy learns that each key follows
  /// the one before it.
  void touch(NamespaceId ns, std::span<const ChunkKey> keys);
  /// Those of these objects that are checkpoints get a lower value.
  void replaced(NamespaceId ns, std::span<const ChunkKey> keys);
  /// An engine holds these objects of a prompt, first to last, and will save them again. Their
  /// units then leave first, as PromptUnits::claim() says. Pinned objects and a prefix that other
  /// conversations need are exempt. Does nothing without claim_stamp().
  void claim(NamespaceId ns, std::span<const ChunkKey> keys);
  /// PutSpec::purge_stamp for the second save of an object that is claimed from now on. Nullopt:
  /// the store takes no claims, because it has a tier below DRAM or the tenant has a maximum age.
  std::optional<uint64_t> claim_stamp(NamespaceId ns) const;
  /// Counts a request for an object that does not exist, by the reason of its removal if the
  /// removal log still has it (config.departures_bytes).
  void count_miss(NamespaceId ns, const ChunkKey& key);
  /// Counts one miss for a request that lacks some of these objects. Its reason is that of the
  /// first object whose last copy was removed.
  void count_miss_of_any(std::span<const std::pair<NamespaceId, ChunkKey>> objects);
  /// Tells the eviction policy what a request asked for, hits and misses
  /// (EvictionPolicy::requested). `prompt` has the block_name() of each block, and the time of the
  /// request by the loop's clock. Takes up to a microsecond for each block, so call it after the
  /// request was answered. `found`: how many of the first blocks this node had.
  ShadowGains requested(const PromptUse& prompt, size_t found);
  /// What the eviction policy has learned from requests; nullopt: it does not learn from them.
  std::optional<LearnedParameters> learned_parameters() const;
  /// Makes the eviction policy continue with these parameters. False: it cannot use them, and
  /// nothing changes.
  bool adopt_parameters(const LearnedParameters& parameters);
  /// As lead() and set_fleet_lead() of storage/policy/guard/policy_guard.h.
  double learned_lead() const;
  void set_fleet_lead(double lead);
  /// kNotFound: the object does not exist, was erased, or only the shared tier has it.
  StatusOr<Pin> pin(NamespaceId ns, const ChunkKey& key);
  struct Listed {
    ChunkKey key;
    ObjectInfo info;
  };
  /// A listing of up to `limit` objects of `ns` in key order, beginning after `after` (nullopt:
  /// with the first). The index is not sorted by key, so a scan visits all of it in steps.
  struct ListScan {
    NamespaceId ns{};
    std::optional<ChunkKey> after;
    uint32_t limit = 0;
    std::vector<Listed> found;  // sorted once the scan has ended
    uint32_t next = 0;          // index id at which the next step begins
  };
  /// Runs a bounded step of well under a millisecond. True when the scan has ended. Objects that
  /// are added or removed during the scan may be missing or included.
  bool list_step(ListScan* scan) const;
  /// Number and size of the namespace's visible objects.
  NamespaceUsage usage(NamespaceId ns) const;
  /// The same of all namespaces that were assigned to the domain.
  NamespaceUsage usage(DomainId domain) const;
  /// Whether the shared tier has objects of the namespace, or was not yet listed for it.
  bool may_be_shared(NamespaceId ns) const;
  /// Publishes the objects that the shared tier lacks, in the background. For a node that is about
  /// to leave its cluster.
  void share_all();
  /// Evicts all objects of `namespaces` that are not pinned.
  struct EvictScan {
    std::unordered_set<NamespaceId> namespaces;
    uint32_t next = 0;  // index id at which the next step begins
    /// Objects that a restart could still find.
    std::shared_ptr<uint64_t> leaving = std::make_shared<uint64_t>(0);
  };
  /// Runs a bounded step. True when the scan has ended and no object is leaving.
  bool evict_step(EvictScan* scan);
  /// Removes all records of a namespace that has no objects and gets none.
  void forget_namespace(NamespaceId ns);
  /// The highest namespace number among the objects that open() found; 0 if it found none.
  uint32_t highest_namespace() const;

  // Reading.

  /// Pins the object and reads its header; then `op` completes with OK. An object that only the
  /// shared tier has is loaded into DRAM first. `owner` identifies the user of staging buffers; one
  /// owner never gets all of them.
  ///
  /// Refused: kNotFound; kUnavailable (the store is closing, or the only copy is on a device or a
  /// shared tier that does not answer); kResourceExhausted (too many loads or waiting reads).
  /// Completes with kResourceExhausted: DRAM has no space for an object of the shared tier;
  /// kNotFound, kDeadlineExceeded or kUnavailable: the tier did not deliver the object; kDataLoss:
  /// the header failed its checksum or names another object, or the medium failed. The damaged copy
  /// is quarantined.
  Status open_reader(NamespaceId ns, const ChunkKey& key, uint64_t owner, ChunkReader* reader,
                     Op* op);
  /// As open_reader(), for objects that DRAM has and that are verified: the reader is open at once.
  /// False: this is not such an object, and the reader is as before; use open_reader().
  bool open_resident(NamespaceId ns, const ChunkKey& key, uint64_t owner, ChunkReader* reader);
  /// Ends the wait of an open_reader() for the shared tier: its Op completes with `why`. Does
  /// nothing if the reader does not wait for that tier.
  void cancel_open(ChunkReader* reader, StatusCode why);
  /// Reads the units of ObjectLayout::run_of_units(), at most kFramePayloadBytesMax, from the
  /// fastest tier that has them. Verifies all units that do not come from resident memory.
  /// If all staging buffers are in use, the read waits for one. `reader` and `into` must not move
  /// until `op` completes.
  ///
  /// Refused: kInvalidArgument (no such units); kUnavailable (the store is closing);
  /// kResourceExhausted (too many reads wait); kDataLoss (the object was quarantined). Completes
  /// with kDataLoss: a checksum or the medium failed, and the copy was quarantined;
  /// kDeadlineExceeded or kUnavailable: the device hangs or is missing.
  Status read(ChunkReader* reader, uint32_t section, uint32_t first_unit, uint32_t units,
              ReadBuffer* into, Op* op);
  /// As read(), for verified bytes that DRAM has, and for small objects that open_reader() read
  /// whole: `into` has them at once, however many they are. False: they are not there, or there
  /// are no such units; use read().
  bool read_resident(ChunkReader* reader, uint32_t section, uint32_t first_unit, uint32_t units,
                     ReadBuffer* into);
  /// Brings the object to DRAM, whatever config.promote_hits and its value say. This is no use of
  /// it. `op` completes with OK when it is there. Objects wait in a queue, so a caller should have
  /// few calls in progress. Errors as for open_reader() and read(), and kResourceExhausted: DRAM
  /// has no space, or too many bytes are being promoted.
  Status prefetch(NamespaceId ns, const ChunkKey& key, Op* op);
  /// Verifies the object's copy in DRAM soon, and quarantines it if it is damaged. Reads verify the
  /// copies in other tiers.
  void verify_soon(NamespaceId ns, const ChunkKey& key);
  /// `listener` is called when an object is quarantined or purged that readers may have read
  /// directly in DRAM or HBM. Bytes that were shown without verification must not be used any more.
  /// There is one listener; nullptr removes it.
  void on_quarantine(std::function<void(const ChunkKey& key)> listener);
  /// Calls `listener` whenever a copy leaves a tier. It must not call the store. There is one
  /// listener; nullptr removes it.
  void on_removal(std::function<void(const Removal&)> listener);
  /// The same whenever a visible object enters or leaves a tier of this node.
  void on_tier_change(std::function<void(const TierChange&)> listener);
  /// Bit i is set while the objects on the i-th device can be read.
  uint32_t readable_devices() const;
  /// These threads compute the checksums of large reads from NVMe and HBM. They must exist until
  /// the store has closed. Null: the loop does.
  void use_io_threads(IoThreads* io_threads);
  /// Appends the addresses of the bytes of all sections in DRAM, in order. They are valid while the
  /// reader exists, but are not verified again. False: the object is not in DRAM, or was
  /// quarantined or erased.
  bool resident(const ChunkReader& reader, std::vector<iovec>* memory) const;

  // Device memory (HBM), for processes on this host.

  /// Reserves HBM for copies of this domain's objects, which device_view() then gives access to.
  /// Call it at most once, before any object is used.
  void keep_hbm_for(DomainId domain);
  /// Returns the location of the object's copy in HBM. The bytes are not verified again.
  /// kFailedPrecondition: there is no copy, or HBM is not reserved for one domain; kUnavailable:
  /// the device cannot share its memory.
  StatusOr<DeviceView> device_view(const ChunkReader& reader) const;
  /// Revokes the current loan of device memory, as a resize does.
  void call_device_back();
  /// `listener` is called when a loan of device memory is revoked. Its views must not be used any
  /// more, and the tier waits until every holder has released the DeviceLoan. There is one
  /// listener; nullptr removes it.
  void on_device_recall(std::function<void(uint64_t loan)> listener);

  // Writing.

  /// Admits a put and allocates its space.
  ///
  /// Refused, and counted by reason: kResourceExhausted (space, quota or too many puts; the message
  /// says which); kInvalidArgument (bad section table); kUnavailable (the store is closing, or the
  /// tier that the durability needs is missing or does not work). Completes with OK: write the
  /// object. Completes with kAlreadyExists: the object exists with the requested durability.
  /// Completes with kAborted: the existing copy was removed meanwhile, so repeat the put. Other
  /// errors: the existing copy could not be made durable as requested.
  ///
  /// A put of a key that another put is writing waits for that put. If that one fails, the waiting
  /// put writes the object instead. A put with PutSpec::patience also waits for space in DRAM. A
  /// put that has waited completes with kResourceExhausted if there is no space.
  Status open_writer(PutSpec spec, ChunkWriter* writer, Op* op);
  /// Ends the wait of an open_writer() for space or for another put of its key: its Op completes
  /// with kCancelled. Does nothing if the writer does not wait.
  void cancel_open(ChunkWriter* writer);
  /// The memory for the bytes [offset, offset + bytes) of `section`, in order. The caller writes
  /// them there. They may continue in the sections that join this one. Valid until commit().
  std::vector<iovec> memory(ChunkWriter* writer, uint32_t section, uint64_t offset, uint64_t bytes);
  /// Reports that the units of ObjectLayout::run_of_units() are complete, and verifies them against
  /// their CRC32Cs. kDataLoss names the first unit that differs; kInvalidArgument: a unit does not
  /// exist or was reported before. `computed`: the result of UnitCrcs over their memory, if another
  /// thread has done that work.
  Status landed(ChunkWriter* writer, uint32_t section, uint32_t first_unit,
                std::span<const uint32_t> crcs, std::span<const uint32_t> computed = {});
  /// Makes the object durable as requested, then visible; then `op` completes. All units must have
  /// landed. Refused: kInvalidArgument (units are missing), kAborted (a purge), kUnavailable (the
  /// store is closing). If a device fails, `op` completes with its error and the object is absent.
  Status commit(ChunkWriter* writer, Op* op);

  /// Removes all copies of an object, which is invisible at once. `op` completes with OK when a
  /// restart cannot bring the object back and the shared tier does not have it any more. kNotFound:
  /// no tier has the object. This is returned at once, or with a shared tier passed to `op`.
  /// kUnavailable, kDeadlineExceeded: the local copy is removed, but the shared tier does not
  /// answer, and a copy there may reappear. Other nodes may still serve copies that they have
  /// loaded.
  Status erase(NamespaceId ns, const ChunkKey& key, Op* op);

  // Single flight.

  /// For a chunk that no node has: gives the right to compute it to one of the callers on all
  /// nodes. The others wait for the chunk, for at most `patience`. `right` must not move until `op`
  /// completes.
  ///
  /// Completes with OK and `*right` set: compute the chunk, put it with durability shared, then
  /// drop the right. The right ends after `hold_max`. Completes with OK and `*right` empty: the
  /// chunk exists, so read it; if it was removed meanwhile, call this again. Completes with
  /// kDeadlineExceeded: another caller is still computing the chunk. Completes with kUnavailable:
  /// the shared tier does not answer or the store is closing, so compute the chunk. Refused:
  /// kUnavailable (no shared tier, or it does not answer), kResourceExhausted (too many callers
  /// wait).
  ///
  /// The right is a lease. If the node of its holder dies, another caller gets the right after the
  /// lease has run out. A published chunk is not computed again. The lease is advisory: a late
  /// holder may compute at the same time as its successor, which costs time but does no harm.
  Status generate_or_wait(NamespaceId ns, const ChunkKey& key, Nanos patience, Nanos hold_max,
                          HeldRight* right, Op* op);
  /// Ends the wait of the generate_or_wait() that `right` was passed to: its Op completes with
  /// `why`. Does nothing if none waits.
  void cancel_wait(const HeldRight* right, StatusCode why);

  // State.

  /// Any thread may read the metrics.
  const StoreMetrics& metrics() const;
  /// Capacity and use of a tier, in bytes.
  struct TierUse {
    uint64_t capacity = 0;
    uint64_t used = 0;
    uint64_t objects = 0;
  };
  TierUse tier_use(Tier tier) const;
  /// The mean value of the next `victims` objects that this node loses to make room for the
  /// namespace, once it is full. The time grows with their number.
  double price(NamespaceId ns, uint32_t victims) const;
  /// By its configuration, or while the learned policy is not trusted. Values are then not those
  /// of other nodes.
  bool evicts_in_lru_order() const;
  /// Why the NVMe tier takes no objects, although its devices may work: its index cannot be
  /// written.
  Status index_failure() const;
  /// True: the node has an HBM tier, and its device works.
  bool hbm_works() const;
  /// Expected microseconds until the first byte of an object arrives from the fastest of `tiers`,
  /// including the time in its queue.
  uint32_t load_us(TierMask tiers) const;

 private:
  explicit ChunkStore(std::unique_ptr<Store> store);
  const std::unique_ptr<Store> owner_;
  StoreParts& store_;
  ObjectReads& reads_;
};
}  // namespace terrace
