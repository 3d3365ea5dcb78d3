// The counters of the shared tier. The store's loop writes them, any thread reads them.
#pragma once
#include <array>
#include <cstddef>
#include <cstdint>

#include "base/loop/counter.h"
#include "storage/shared/medium/s3_metrics.h"

namespace terrace {

/// Why an operation of the shared tier failed.
enum class SharedFailure : uint8_t {
  absent = 0,    // listed, but swept or erased by another node since then
  damaged = 1,   // truncated, corrupted, or another object; quarantined
  failed = 2,    // the medium returned an error (EIO, ...)
  late = 3,      // no answer by the deadline
  fenced = 4,    // the medium hangs, so it is skipped
  busy = 5,      // too many calls, or the key is being erased
  no_space = 6,  // reads: no space in DRAM; publishes: the medium is full
  unknown = 7,   // a later version wrote it
};
inline constexpr size_t kSharedFailures = 8;
const char* name_of(SharedFailure failure);

struct SharedMetrics {
  Counter hits;
  std::array<Counter, kSharedFailures> misses, publish_failures;  // by SharedFailure
  Counter publishes, publish_bytes, demotions, evictions_unshared;
  Counter files_written, ranges_read, prompts_skipped;
  Counter manifests;  // current value
  Counter manifests_damaged, manifest_failures, compactions, files_added, early_evictions;
  Counter quarantined, quarantine_failures;
  Counter touch_failures;
  Counter timeouts, fences;
  Counter fenced, running, waiting, hanging;  // current values
  Counter shortage;                           // current SharedShortage
  Counter listings, listing_failures, listings_cut_short;
  Counter sweeper, sweeps, sweep_failures, sweeps_lost;  // `sweeper`: 1 if this node is elected
  Counter swept_objects, swept_bytes, trash_emptied, leftovers_removed;
  Counter directory_bytes, directory_objects;  // as this node's last sweep found them
  Counter generations_granted, generations_found, generations_late;
  const S3Metrics* requests = nullptr;  // null: the medium is no S3 bucket
};
}  // namespace terrace
