// Recovers the objects on NVMe at a restart. It checks the sizes and the extents in every row of
// the durable index. It reads an object's header only if the row could not hold all extents. The
// scrubber and each read verify the bytes. Runs once, inside ChunkStore::open, on the loop's
// thread.
#pragma once
#include <cstdint>
#include <vector>

#include "base/system/log.h"
#include "storage/catalog/store_parts.h"
#include "storage/index/metadata_store.h"

namespace terrace {

class NvmeRecovery {
 public:
  explicit NvmeRecovery(StoreParts& store) : store_(store) {}
  /// kDataLoss: the metadata store cannot be read. kDeadlineExceeded, kUnavailable and others: a
  /// device failed whose headers must be read now. No object is dropped because of that.
  Status run();
  /// The highest namespace number among the rows; 0 if there are none.
  uint32_t highest_namespace() const { return highest_namespace_; }

 private:
  void choose_copy(MetadataRow* row) const;
  void add_to_batch(const MetadataRow& stored);
  void take_batch();
  void take(const MetadataRow& row);
  void drop(const MetadataRow& row, const Status& why);
  /// Reads the header of a row that could not hold all extents.
  StatusOr<std::vector<Extent>> extents_from_header(const MetadataRow& row);
  Status check_shape(const MetadataRow& row) const;

  StoreParts& store_;
  uint32_t highest_namespace_ = 0;
  uint64_t seen_ = 0;
  std::vector<MetadataRow> batch_;  // later batches use the rows' memory again
  size_t batch_rows_ = 0;
  std::vector<MetadataRow> incomplete_;  // the headers on the device have their other extents
  FaultLog rows_log_;
  FaultLog drops_log_;
};
}  // namespace terrace
