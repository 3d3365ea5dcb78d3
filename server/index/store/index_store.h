// The state of the index service: the entries and notes of all tenants, their search, and their
// files. proto/index.proto says what each call does; docs/reference/formats-index.md has the files.
#pragma once
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "proto/index.pb.h"

namespace terrace {

struct IndexStoreOptions {
  /// Created if it is missing. Empty: memory only.
  std::string directory;
  /// Of all tenants together. At this limit a tenant that adds loses its own entries.
  uint64_t memory_bytes = uint64_t{4} << 30;
  /// Of the tenants by name. 0, or a tenant that is not listed: `default_quota_bytes`.
  std::map<std::string, uint64_t> quota_bytes;
  /// 0: `memory_bytes`.
  uint64_t default_quota_bytes = 0;

  /// A scope gets a graph when its vectors have more bytes than this. Below, search is exact.
  uint64_t exact_bytes_max = uint64_t{16} << 20;
  /// A scope with more entries than this gets lists of binary codes in place of a graph.
  uint64_t binary_entries_min = 50'000;
  /// A snapshot replaces the files when they exceed 1.25 times the bytes in memory by this much.
  uint64_t log_bytes_min = uint64_t{16} << 20;

  /// Milliseconds since 1970, for ttl. Called from any thread. Empty: the system's.
  std::function<int64_t()> unix_ms;
};

struct IndexTenantStats {
  std::string tenant;
  uint64_t entries = 0;
  uint64_t scopes = 0;
  uint64_t bytes = 0;  // what counts against the quota
  uint64_t quota_bytes = 0;
  uint64_t evicted = 0;  // entries, since open()
  uint64_t expired = 0;  // entries, since open()
};

struct IndexStoreStats {
  std::vector<IndexTenantStats> tenants;  // by name; those that have or had a scope
  uint64_t bytes = 0;                     // of all tenants
  uint64_t disk_bytes = 0;
  uint64_t graph_scopes = 0;       // with a graph
  uint64_t binary_scopes = 0;      // with binary codes
  uint64_t unindexed_entries = 0;  // wait for their place in an index; searches find them too
  uint64_t snapshots = 0;          // written since open()
  uint64_t damaged_files = 0;      // found by open()
  Nanos recovery_time{0};          // that open() took
};

/// Thread-safe. Has two threads of its own, for indexes and for files and expiry. Searches run
/// in parallel, on the caller's thread; changes run one at a time.
///
/// `tenant` is the one that the caller has resolved: the calls ignore `request.scope().tenant()`.
/// Errors: kInvalidArgument for input that can never work; kFailedPrecondition for other
/// dimensions than the scope's; kResourceExhausted if the request is larger than the room that the
/// tenant can make, or the disk is full. A call that fails has changed nothing.
class IndexStore {
 public:
  /// Returns when all that the directory holds can be searched. kFailedPrecondition if another
  /// process has the directory, or a newer version wrote it.
  static StatusOr<std::unique_ptr<IndexStore>> open(IndexStoreOptions options);
  /// No call may be running.
  ~IndexStore();
  IndexStore(const IndexStore&) = delete;
  IndexStore& operator=(const IndexStore&) = delete;

  Status add(const std::string& tenant, const proto::IndexAddRequest& request,
             proto::IndexAddReply* reply);
  Status search(const std::string& tenant, const proto::IndexSearchRequest& request,
                proto::IndexSearchReply* reply);
  Status update(const std::string& tenant, const proto::IndexUpdateRequest& request,
                proto::IndexUpdateReply* reply);
  Status read_notes(const std::string& tenant, const proto::IndexReadNotesRequest& request,
                    proto::IndexReadNotesReply* reply);
  Status remove(const std::string& tenant, const proto::IndexRemoveRequest& request,
                proto::IndexRemoveReply* reply);
  /// Also the errors of the files.
  Status purge(const std::string& tenant, const proto::IndexPurgeRequest& request,
               proto::IndexPurgeReply* reply);

  /// Replaces the options of these names. A tenant above its new quota shrinks with its next add.
  void set_quotas(std::map<std::string, uint64_t> quota_bytes, uint64_t default_quota_bytes);
  /// Shortens the ttl of the entries that these tenants add from now on.
  void set_max_ages(std::map<std::string, std::chrono::seconds> by_tenant);
  /// Not OK while the files cannot be written. Searches work even then.
  Status health() const;
  IndexStoreStats stats() const;
  /// Does all that the store's threads have left to do, and returns then. For tests.
  void settle();

 private:
  class Parts;
  explicit IndexStore(std::unique_ptr<Parts> parts);
  std::unique_ptr<Parts> parts_;
};
}  // namespace terrace
