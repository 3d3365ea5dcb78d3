// Removes the copies that purges select from the shared tier. It finds their namespaces in the
// medium. It judges a segment file by its name, and an object file by its header. Blocking, so run
// it on a thread of storage/shared/medium/shared_calls.h.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "storage/format/namespace_owner.h"
#include "storage/format/object_format.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"
#include "storage/shared/segments/manifest.h"

namespace terrace {

class SharedPurge {
 public:
  using Owners = std::map<NamespaceDigest, NamespaceOwner>;
  /// `opened`: the namespaces of this node, which need no record in the medium.
  SharedPurge(std::shared_ptr<SharedMedium> medium, std::vector<Purge> purges, Owners opened);

  /// Works until `until`, and for one call of the medium at least. Errors: those of the medium.
  /// After an error, the next step repeats the work that has failed.
  Status step(const Clock& clock, Nanos until);
  bool over() const { return phase_ == Phase::over; }
  const std::vector<Purge>& purges() const { return purges_; }
  /// How many copies it has removed for this purge.
  uint64_t removed(const Purge& purge) const;
  /// As PurgeProgress::unowned_folder.
  const std::string& unowned_folder() const { return unowned_folder_; }
  /// Once the pass is over: records for the files that it has removed, and for those of `known`
  /// that the purges select. Other nodes have removed these.
  Manifest changes(const std::vector<std::shared_ptr<const SegmentIndex>>& known) const;

 private:
  enum class Phase : uint8_t { namespaces, records, folders, copies, leftovers, over };
  struct Target {
    NamespaceDigest ns;
    std::optional<NamespaceOwner> owner{};  // nullopt: the medium has no record of it
    bool overwrite = false;
    bool has_copies = false;  // that stay
  };
  /// A selected segment file that is still there.
  struct Doomed {
    SegmentName name;
    Purge purge;
  };
  Status list_page();
  Status leave_folder();
  Status advance();
  /// Ends the phase, whose folders are all visited.
  Status next_phase();
  void index_purges();
  bool needs_visit(const Target& target) const;
  void next_target();
  Status look_at(const std::string& name);
  Status look_at_record(const std::string& name);
  void add_target(const NamespaceDigest& ns, const NamespaceOwner& owner);
  const Purge* selecting(const Target& target, const ObjectHeader& header) const;
  const Purge* selecting(const Target& target, const SegmentTags& tags) const;
  const Purge* selecting(const Target& target, const RetentionRecord& kept, uint64_t stamp) const;
  void look_at_segment(const std::string& name, Target* target);
  Status remove_doomed();
  Status look_at_copy(const std::string& name, Target* target);
  /// The namespace of a temporary file that a purge must overwrite. Nullopt: it is another file.
  StatusOr<std::optional<NamespaceDigest>> selected_temporary(const std::string& path);
  Status look_at_temporary(const std::string& name);
  Status look_at_leftover(const std::string& name);

  const std::shared_ptr<SharedMedium> medium_;
  const std::vector<Purge> purges_;
  const Owners opened_;
  PurgeIndex index_;
  PurgeIndex of_any_owner_;                // the same purges without their tenants and namespaces
  std::set<std::string> record_prefixes_;  // of the purges' tenants
  std::map<uint64_t, std::string> sessions_;  // of the purges, by session_tag_of()
  // The namespaces come before the records, because a node writes a record before the first copy.
  Phase phase_ = Phase::namespaces;
  std::set<NamespaceDigest> unrecorded_;  // have a folder, but no record so far
  std::set<std::string> target_folders_;  // found so far in Phase::folders
  std::vector<Target> targets_;           // the last one is the current one, as in the next two
  std::vector<std::string> folders_{kSharedObjects,
                                    kSharedSegments};  // that the phase has yet to visit
  std::vector<std::string> names_;                     // the rest of the current page
  std::unique_ptr<SharedPages> pages_;  // of the current folder; null before its first page
  std::vector<Doomed> doomed_;          // of the current folder
  std::map<NamespaceDigest, Target> finished_;
  bool has_overwritten_ = false;  // so there may be leftovers
  Manifest removed_files_;
  bool retried_ = false;         // since the last progress
  bool listing_failed_ = false;  // the folder's names are repeated, so they are no progress
  bool folder_changed_ = false;
  std::map<Purge, uint64_t> removed_;
  std::string unowned_folder_;
};
}  // namespace terrace
