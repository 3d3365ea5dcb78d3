// The configuration of a store. docs/reference/options.md describes the options.
#pragma once
#include <algorithm>
#include <chrono>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/limits.h"
#include "base/status.h"
#include "storage/policy/policy_kind.h"
#include "storage/shared/s3/s3_config.h"

namespace terrace {

struct StoreConfig {
  /// The directory of the index and of the default data file. Empty: no NVMe tier.
  std::string data_directory;
  uint64_t dram_bytes = uint64_t{1} << 30;  // a multiple of 64 MiB, or 1 to 63 MiB
  uint64_t slab_bytes = 0;                  // of the memory file of a slab; 0: slab_size() decides
  bool huge_pages = true;                   // reserved ones, if the host has them
  bool transparent_huge_pages = true;       // for slabs without reserved ones
  bool lock_memory = true;                  // if the limits allow it
  bool populate_memory = true;              // in the background
  uint32_t populate_threads = 1;
  std::optional<uint32_t> numa_node;  // for slabs; main() sets the node of the loop's CPUs
  uint64_t hbm_bytes = 0;             // device memory; 0: no HBM tier
  uint64_t nvme_bytes = 0;            // size of a new data file; 0: the size that the device has
  uint64_t nvme_write_budget_gib_per_day = 0;  // all devices together; 0: no limit
  uint32_t write_filter_loss_permille = 0;     // as in storage/policy/guard/write_filter.h
  /// Files or block devices, comma-separated. Empty: a file in data_directory.
  std::string data_file;
  bool format_block_device = false;       // take over devices without Terrace data
  bool forget_missing_devices = false;    // at start, drop their objects
  uint64_t staging_bytes = 0;             // buffers for reads from NVMe; 0: staging_size() decides
  std::string shared_directory;           // directory of the shared tier; empty: none
  S3Config shared_s3;                     // or the bucket of the shared tier
  uint64_t shared_bytes_max = 0;          // size of the shared tier, all nodes together
  uint32_t shared_threads = 16;           // for calls to the shared tier, which block
  uint64_t shared_read_bytes = 8 * kMiB;  // of one request for a part of a prompt, at least
  std::chrono::milliseconds shared_timeout{5'000};        // deadline of a call to the shared tier
  std::chrono::milliseconds shared_list_period{10'000};   // between listings of the tier
  std::chrono::milliseconds shared_sweep_period{60'000};  // between passes of the sweeper
  /// Lease of a right to compute a chunk. The node of its holder renews it.
  std::chrono::milliseconds shared_generate_lease{10'000};
  std::chrono::seconds shared_grace{3600};  // the sweeper leaves younger durable objects alone
  PolicyKind policy = kDefaultPolicy;
  uint32_t watermark_permille = 10;  // share of each tier that eviction keeps free; at most 20
  uint32_t promote_hits = 2;         // the NVMe read that copies an object to DRAM; 0: none
  bool write_through = true;         // memory puts are also written to NVMe
  std::chrono::seconds checkpoint_write_delay{300};  // of that write, for kCheckpointType
  uint32_t puts_in_flight_max = 4096;
  uint32_t device_reads_in_flight_max = 128;
  uint32_t device_writes_in_flight_max = 32;
  std::chrono::milliseconds device_timeout{5'000};  // deadline of a device request
  std::chrono::seconds scrub_period{3600};  // between starts of scrub passes; 0: no scrubbing
  uint32_t scrub_mib_per_s = 64;            // read rate of the scrubber, at most
  uint32_t nvme_trim_interval_hours = 24;   // between TRIM passes on block devices; 0: never
  bool demote_on_close = true;              // write objects that only DRAM has to NVMe in close()
  bool flush_before_acknowledge = true;     // false only in a test that must detect lost data
  uint64_t objects_max = 0;                 // index entries; 0: objects_limit() decides
  uint64_t namespace_bytes_max = 0;       // of the objects of a namespace on this node; 0: no limit
  uint64_t tenant_bytes_max = 0;          // the same of a sharing domain
  uint64_t tenant_pinned_bytes_max = 0;   // 0: twice the limit of a namespace
  uint64_t pinned_bytes_max = 0;          // of the node; 0: twice the limit of a tenant
  std::chrono::seconds uses_period{600};  // between saves of the reuse statistics; 0: never
  Nanos uses_patience = seconds(2);       // time for the last save in close()
  uint64_t departures_bytes = uint64_t{4} << 20;  // size of the removal log; 0: none

  /// kInvalidArgument names the option, its value and its limit.
  Status validate() const;
  bool has_shared() const { return !shared_directory.empty() || shared_s3.used(); }
  /// Bytes of a slab; the last one may be smaller. A slab holds objects of one tenant, so each
  /// tenant should have several. The default is an eighth of dram_bytes, from 4 to 256 MiB.
  uint64_t slab_size() const;
  /// The default is 64 MiB for each device.
  uint64_t staging_size() const;
  /// The most objects in tiers of `capacity` bytes, on a machine with so much memory.
  uint64_t objects_limit(uint64_t capacity, uint64_t memory_bytes) const;
  bool has_quota() const { return namespace_bytes_max > 0 || tenant_bytes_max > 0; }
  struct PinLimits {
    uint64_t of_namespace, of_tenant, of_node;
  };
  PinLimits pin_limits(uint64_t of_namespace) const {
    const auto twice = [](uint64_t bytes) { return std::max(bytes, 2 * bytes); };
    const uint64_t tenant =
        tenant_pinned_bytes_max > 0 ? tenant_pinned_bytes_max : twice(of_namespace);
    return {of_namespace, tenant, pinned_bytes_max > 0 ? pinned_bytes_max : twice(tenant)};
  }
  /// Bytes that eviction keeps free in a tier of `capacity` bytes.
  uint64_t watermark(uint64_t capacity) const { return capacity / 1000 * watermark_permille; }
  /// The paths of the NVMe devices: those of data_file, or the default file.
  std::vector<std::string> data_paths() const;
  std::string metadata_path() const { return data_directory + "/index"; }
};
}  // namespace terrace
