// Checks a data directory that no node has open: the identity block, every row, every header and
// every unit. It can also rebuild the durable index from the headers. Blocks. Used by `terrace
// fsck`.
#pragma once
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/status.h"

namespace terrace {

struct FsckOptions {
  std::string data_directory;
  /// as the node's option: several paths separated by commas; empty: in the data directory
  std::string data_file;
  bool check_units = true;  // false: headers only
  bool rebuild = false;     // replace the durable index by one made from the headers
  /// Called from time to time with the bytes checked so far and the bytes to check.
  std::function<void(uint64_t done, uint64_t total)> progress;
};

struct FsckReport {
  uint64_t device_bytes = 0;
  uint64_t rows = 0;
  uint64_t objects_good = 0;
  uint64_t bytes_checked = 0;
  // Errors. Each object is counted once, for the first error found.
  uint64_t rows_undecodable = 0;
  uint64_t rows_out_of_range = 0;  // extents outside the device, or where no extent can be
  /// not checked, because their device is missing; this is not an error
  uint64_t rows_missing_device = 0;
  uint64_t rows_overlapping = 0;      // another object has the same space
  uint64_t headers_bad = 0;           // wrong checksum, or the header of another object
  uint64_t units_bad = 0;             // objects with a unit that fails its checksum
  bool index_unreadable = false;      // only with `rebuild`, which created a new index
  bool index_repaired = false;        // its write-ahead log was damaged
  uint64_t rebuilt = 0;               // rows written by a rebuild
  std::vector<std::string> findings;  // messages for the first kFindingsMax errors
  static constexpr size_t kFindingsMax = 100;
  bool clean() const {
    return !index_unreadable && !index_repaired &&
           rows_undecodable + rows_out_of_range + rows_overlapping + headers_bad + units_bad == 0;
  }
};

/// kUnavailable: a node uses the directory. kNotFound: no data file. kDataLoss: the identity block
/// or the metadata store is unreadable (for the store, try `rebuild`). If only objects have errors,
/// the status is OK and the report has the errors.
StatusOr<FsckReport> fsck(const FsckOptions& options);
}  // namespace terrace
