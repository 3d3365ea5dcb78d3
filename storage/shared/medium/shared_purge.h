// Removes the copies that purges select from the shared tier. It finds their namespaces in the
// medium, and reads the header of each copy there. Blocking, so run it on a thread of
// storage/shared/medium/shared_calls.h.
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

namespace terrace {

class SharedPurge {
 public:
  using Owners = std::map<NamespaceDigest, NamespaceOwner>;
  /// `opened`: the namespaces of this node, which need no record in the medium.
  SharedPurge(std::shared_ptr<SharedMedium> medium, std::vector<Purge> purges, Owners opened);

  /// Works until `until`, and for one call of the medium at least. Errors: those of the medium.
  Status step(const Clock& clock, Nanos until);
  bool over() const { return phase_ == Phase::over; }
  /// How many copies it has removed for this purge.
  uint64_t removed(const Purge& purge) const;
  /// As PurgeProgress::unowned_folder.
  const std::string& unowned_folder() const { return unowned_folder_; }

 private:
  enum class Phase : uint8_t { listing, records, copies, leftovers, over };
  struct Target {
    NamespaceDigest ns;
    std::optional<NamespaceOwner> owner{};  // nullopt: the medium has no record of it
    bool overwrite = false;
    bool has_copies = false;  // that stay
  };
  /// Calls `visit` for the next name in the last folder, or lists or leaves that folder.
  template <class Visit>
  Status walk(const Visit& visit);
  Status advance();
  StatusOr<std::vector<std::string>> list_whole(const std::string& folder, size_t max);
  Status list_namespaces();
  Status read_record();
  void add_target(const NamespaceDigest& ns, const NamespaceOwner& owner);
  Status next_copy();
  const Purge* selecting(const Target& target, const ObjectHeader& header) const;
  Status look_at_copy(const std::string& name, Target* target);
  Status look_at_leftover(const std::string& name);

  const std::shared_ptr<SharedMedium> medium_;
  const std::vector<Purge> purges_;
  const Owners opened_;
  PurgeIndex index_;
  PurgeIndex of_any_owner_;  // the same purges without their tenants and namespaces
  Phase phase_ = Phase::listing;
  std::vector<std::string> records_;  // that are not read yet
  std::vector<Target> targets_;       // the last one is the current one, as in the next two
  std::vector<std::string> folders_;  // empty: not listed yet
  std::vector<std::string> names_;
  std::map<NamespaceDigest, Target> overwritten_;  // targets that may have leftovers
  bool folder_listed_ = false;
  bool folder_changed_ = false;
  std::map<Purge, uint64_t> removed_;
  std::string unowned_folder_;
};
}  // namespace terrace
