// The counters of a store. The store's loop writes them, any thread reads them.
#pragma once
#include <array>
#include <string>

#include "base/chunk_key.h"
#include "base/loop/counter.h"
#include "storage/shared/medium/shared_metrics.h"
#include "storage/types/removal_log.h"

namespace terrace {

/// Why recovery rejected a slab of an earlier run, or an object in it.
enum class RecoveryRefusal : uint8_t {
  file,      // slab: not a memory file of the right size and seals, or it cannot be mapped
  format,    // slab: its header is damaged or of another version
  foreign,   // slab: of another data directory; it is left alone
  geometry,  // slab: the arena now has slabs of another size, or fewer slabs
  twice,     // two files for one slab, or two copies of one object
  tenant,    // slab with objects of two tenants, or of an unknown namespace
  empty,     // slab: it had an owner, and holds no objects any more
  extents,   // object: its extents are invalid, or overlap those of another object
  header,    // object: its header is damaged, or differs from the slab's directory
  /// Object: the durable index has a newer or a different one, or a run since then did not recover
  /// the slabs.
  stale,
  limit,  // object: objects_max is reached
};
inline constexpr size_t kRecoveryRefusals = 11;
const char* name_of(RecoveryRefusal why);

inline constexpr size_t kStoreDevicesMax = 16;  // of the NVMe tier

/// One device of the NVMe tier. `path` and `device_index` are set before any thread reads them.
struct NvmeDeviceMetrics {
  std::string path;
  uint16_t device_index = 0;
  Counter read_bytes, write_bytes, errors, timeouts;
  Counter fences, slow_rests;  // times that it was avoided: after errors, and because it was slow
  Counter capacity_bytes, used_bytes;
  Counter written_per_day;     // bytes, average since the start
  Counter drive_writes_milli;  // the same as thousandths of the capacity
  Counter health;              // current DeviceHealth
  Counter trimmed_bytes, failed_trims;
};
/// Index of StoreMetrics::misses for a key without an entry in the removal log.
inline constexpr size_t kMissUnknown = kRemovalReasons;

/// Indices of the arrays below.
inline constexpr auto kHbm = static_cast<size_t>(Tier::hbm);
inline constexpr auto kDram = static_cast<size_t>(Tier::dram);
inline constexpr auto kNvme = static_cast<size_t>(Tier::nvme);
inline constexpr auto kShared = static_cast<size_t>(Tier::shared);

struct StoreMetrics {
  // By Tier.
  std::array<Counter, kTierCount> reads, read_bytes, writes, write_bytes, evictions, evicted_bytes;
  std::array<Counter, kTierCount> used_bytes, capacity_bytes, objects;
  std::array<LatencyHistogram, kTierCount> read_latency, write_latency;
  // Each refused or failed put counts in exactly one of these.
  Counter puts_committed, puts_deduplicated, puts_waited;
  Counter puts_refused_space, puts_refused_quota, puts_refused_in_flight, puts_refused_device;
  Counter puts_refused_invalid, puts_abandoned, puts_failed_crc, puts_failed_device;
  Counter crc_failures_hbm, crc_failures_dram, crc_failures_nvme;
  Counter header_failures, quarantined_objects;
  Counter hbm_errors, hbm_unworthy;  // copies that failed; copies not made because of the price
  Counter device_errors, device_timeouts, staging_waits;
  std::array<Counter, 2> device_in_flight, device_waiting;  // current requests: reads, writes
  std::array<NvmeDeviceMetrics, kStoreDevicesMax> devices;  // device_count entries are used
  Counter device_count;
  Counter device_misses;           // lookups of objects on a missing or fenced device
  Counter device_missing_objects;  // objects on devices that were missing at the start
  Counter spare_bytes;             // current, of second copies on NVMe
  Counter device_retries;          // objects that one device refused and another one stored
  Counter nvme_too_large;          // objects larger than any device
  Counter budget_spent_bytes, budget_refused;    // of the NVMe write budget
  Counter budget_left_permille;                  // current share of the largest possible balance
  Counter write_batches, write_batched_objects;  // several small objects in one write to NVMe
  Counter promotions, promotions_abandoned, demotions, erases, evictions_undemoted;
  Counter checkpoints_replaced;
  Counter claimed_units, claimed_evictions;         // the second counts objects
  Counter puts_delayed;                             // that had to wait for space in DRAM
  Counter unreachable_bytes;                        // current, of objects that no prefix reaches
  Counter pinned_bytes;                             // current, as the limits of pins count them
  Counter promotions_unworthy, demotions_unworthy;  // not made: value below the price
  Counter demotions_deferred, demotions_skipped;    // by the write filter
  /// By tier: the value of the object that eviction would remove next
  /// (storage/policy/eviction_policy.h), times 1e18; 0 while the tier has free space. For DRAM the
  /// highest of all tenants.
  std::array<Counter, kTierCount> price_e18;
  Counter slabs_unowned, slabs_owned, slab_domains;  // current; domains that own slabs
  Counter slabs_populating;                          // current; after the start
  Counter slabs_replaced, slab_moves_given_up, slab_replace_failures, slab_huge_page_refusals;
  Counter scrubbed_bytes, scrub_passes;
  Counter recovered_objects, recovery_dropped_rows, recovery_us;
  // Of a sample of the blocks that requests asked for: hits of this store, of an LRU cache of its
  // size, and of one of twice its size.
  Counter sampled_blocks, sampled_hits, sampled_lru_hits, sampled_twice_hits;
  Counter lru_order, lru_order_begins;  // 1 since the learned order has lost hits; how often
  Counter learned_order;                // 1 while objects leave the node in that order
  Counter learned_hits_permille;        // of LRU's hits, lately, in shadow caches
  // Reuse statistics: objects with statistics of an earlier run, and files that could not be used.
  Counter uses_recalled, uses_refused, uses_writes, uses_write_failures;
  // DRAM contents of an earlier run: recovered at the start, verified before first use.
  Counter warm_slabs, warm_objects, warm_bytes, warm_us;
  std::array<Counter, kRecoveryRefusals> warm_slabs_refused, warm_objects_refused;
  Counter warm_verified_objects, warm_verified_bytes, warm_failed_objects;
  Counter slab_keep_failures;
  Counter bytes_verified;
  /// Removed copies by tier and RemovalReason, and misses by the reason why the key is missing.
  std::array<std::array<Counter, kRemovalReasons>, kTierCount> removals;
  std::array<Counter, kRemovalReasons + 1> misses;
  /// Of evicted objects: the time since their last use, recorded as milliseconds instead of
  /// microseconds; and their value times their bytes (seconds of recomputation saved per second),
  /// times 1e9.
  std::array<LatencyHistogram, kTierCount> eviction_idle_ms;
  std::array<Counter, kTierCount> evicted_value_e9;
  /// Waiting time for space, for allocations that had to wait.
  std::array<LatencyHistogram, kTierCount> time_to_free;
  SharedMetrics shared;
};
}  // namespace terrace
