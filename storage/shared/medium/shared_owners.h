// The records that say whose namespaces the shared tier has. A purge finds by them the copies of
// namespaces that no running node has opened. Format: docs/reference/formats.md, section 5.
// Blocking, so run the calls on a thread of storage/shared/medium/shared_calls.h.
#pragma once
#include <atomic>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "kernels/mutex.h"
#include "storage/format/namespace_owner.h"
#include "storage/shared/medium/shared_medium.h"
#include "storage/shared/medium/shared_names.h"

namespace terrace {

/// A node writes a record again after this time, so one that is much older is out of use.
inline constexpr Nanos kOwnerRecordPeriod = seconds(3600);

/// How the names of a tenant's records in kSharedOwners begin.
std::string owner_record_prefix(std::string_view tenant);
std::string owner_record_path(std::string_view tenant, const NamespaceDigest& ns);
/// Of a name in kSharedOwners. Nullopt: it is no record.
std::optional<NamespaceDigest> namespace_of_record(std::string_view name);
/// kDataLoss: the record is damaged. Other errors: those of the medium.
StatusOr<NamespaceOwner> read_owner_record(SharedMedium* medium, const std::string& name);
/// For a namespace without copies. It keeps a record that a node has written within a day, because
/// that node would not write it again before its next copy. kNotFound.
Status remove_unused_owner_record(SharedMedium* medium, const std::string& name);

/// The record of one namespace of this node. Thread-safe.
class OwnerRecord {
 public:
  OwnerRecord(const NamespaceDigest& ns, NamespaceOwner owner)
      : ns_(ns), owner_(std::move(owner)) {}
  /// Writes it, unless this object has done so within kOwnerRecordPeriod. Calls at the same time
  /// share one write, because some servers take seconds for racing ones. Errors: of the medium.
  Status write(SharedMedium* medium, Nanos now);

 private:
  const NamespaceDigest ns_;
  const NamespaceOwner owner_;
  std::atomic<uint64_t> writes_ended_{0};
  Mutex mutex_;
  Nanos due_ TERRACE_GUARDED_BY(mutex_) = Nanos::min();
  Status last_result_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace
