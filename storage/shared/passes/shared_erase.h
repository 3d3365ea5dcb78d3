// Erases all copies of some keys of one namespace from the shared tier, also those that no manifest
// names yet. Blocking, in short steps; one thread at a time.
#pragma once
#include <atomic>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <vector>

#include "base/clock.h"
#include "storage/shared/segments/segment_catalog.h"
#include "storage/shared/segments/segment_files.h"

namespace terrace {

class SharedErase {
 public:
  using Files = std::vector<std::shared_ptr<const SegmentIndex>>;
  /// `known_files`: those of the namespace whose indexes the node has. `known_copies`: the copies
  /// of the keys in them.
  SharedErase(std::shared_ptr<SharedMedium> medium, const NamespaceDigest& ns,
              std::set<ChunkKey> keys, Files known_files,
              const std::vector<SegmentCopy>& known_copies);

  /// Works until `until`, and for one call of the medium at least. After an error of the medium,
  /// copies may be left, and the erase must not continue.
  Status step(const Clock& clock, Nanos until);
  bool over() const { return phase_ == Phase::over; }
  /// The running step erases no more, because later copies must stay. Any thread may call this.
  void abandon() { is_abandoned_ = true; }

  /// Whether it has erased a copy of the key.
  bool has_erased(const ChunkKey& key) const { return erased_keys_.contains(key); }
  /// For a manifest.
  const Manifest& changes() const { return changes_; }
  /// The object files that it has moved to the trash.
  const std::vector<SharedName>& trashed() const { return trashed_; }

 private:
  enum class Phase : uint8_t { list, erase, folders, object_files, over };
  struct Target {
    std::shared_ptr<const SegmentIndex> index;
    std::set<uint32_t> members;
  };
  Status advance();
  Status list_page();
  Status read_unknown();
  Status erase_in_file();
  Status list_folders();
  Status trash_in_folder();

  const std::shared_ptr<SharedMedium> medium_;
  const NamespaceDigest ns_;
  const std::set<ChunkKey> keys_;
  Files known_files_;  // sorted by id in the first step
  bool is_sorted_ = false;
  std::atomic<bool> is_abandoned_{false};
  Phase phase_ = Phase::list;
  SegmentListing listing_;
  std::vector<SegmentName> unknown_;
  std::map<SegmentId, Target> targets_;
  std::vector<uint32_t> folders_;  // of object files, that may have the keys
  std::set<ChunkKey> erased_keys_;
  Manifest changes_;
  std::vector<SharedName> trashed_;
};
}  // namespace terrace
