// Writes, lists and erases segment files, and reads their indexes. Blocking, so call these
// functions on a thread of storage/shared/medium/shared_calls.h. They do not access a store.
#pragma once
#include <sys/uio.h>

#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "storage/format/object_format.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/segments/manifest.h"

namespace terrace {

/// An object for a new file.
struct SegmentObject {
  ObjectHeader header;      // of the local copy, with the purge stamp
  std::vector<iovec> data;  // as for verify_units()
  PromptPosition position{};
};

/// Writes one file with 1 to kSegmentObjectsMax objects, which the caller has verified. They must
/// have these tags. Errors: those of the medium. It sets `index` also then, because the file may
/// exist all the same.
Status write_segment(SharedMedium* medium, const SegmentTags& tags, bool is_durable,
                     std::span<const SegmentObject* const> objects,
                     std::shared_ptr<const SegmentIndex>* index);

/// What the files and their markers say, one result for each name. kNotFound: the file is gone.
/// kDataLoss: two reads have found its index damaged. Other errors: those of the medium.
std::vector<StatusOr<SegmentRecord>> read_segment_records(SharedMedium* medium,
                                                          std::span<const SegmentName> names);

/// What happens to a file whose objects are all erased.
enum class EmptyFile : uint8_t { removed, quarantined };
/// Erases these members of the file durably, for all nodes. `members` is sorted. Returns the change
/// for a manifest. kResourceExhausted: the medium has no room for a marker, and the file has
/// durable objects that must stay. Other errors: those of the medium.
StatusOr<SegmentRecord> erase_members(SharedMedium* medium, const SegmentIndex& index,
                                      const std::vector<uint32_t>& members, EmptyFile empty);
/// Moves a whole file to the quarantine. kNotFound.
Status quarantine_segment(SharedMedium* medium, const SegmentName& name);
/// Moves any file to the quarantine, where its time starts now. kNotFound.
Status move_to_quarantine(SharedMedium* medium, const std::string& from, const std::string& to);

/// Lists the segment files of a namespace in pages. One thread at a time.
class SegmentListing {
 public:
  /// `medium` must outlive this object.
  SegmentListing(SharedMedium* medium, const NamespaceDigest& ns) : medium_(medium), ns_(ns) {}
  /// The next names, which may be none. After an error, the listing begins again.
  StatusOr<std::vector<SegmentName>> next();
  bool over() const { return pages_ != nullptr && pages_->over(); }
  /// The names so far that are no segment files.
  uint64_t foreign() const { return foreign_; }

 private:
  SharedMedium* const medium_;
  const NamespaceDigest ns_;
  std::unique_ptr<SharedPages> pages_;
  uint64_t foreign_ = 0;
};
}  // namespace terrace
