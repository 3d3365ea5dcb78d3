// Turns checked requests into changes: finds room within the tenant's quota, and commits.
#pragma once
#include <cstdint>
#include <map>
#include <span>
#include <string>

#include "server/index/store/index_store.h"
#include "server/index/store/removals.h"
#include "server/index/store/store_state.h"

namespace terrace::vectors {

/// Thread-safe: each method takes the store's lock.
class Editor : public StoreState {
 public:
  explicit Editor(const IndexStoreOptions& options);

  /// `vectors` have length 1.
  Status add(const std::string& tenant, const proto::IndexAddRequest& request,
             std::span<const float> vectors, int64_t now_ms);
  Status update(const std::string& tenant, const proto::IndexUpdateRequest& request,
                int64_t now_ms);
  /// Returns the number of entries that were there and had not expired.
  StatusOr<uint64_t> remove(const std::string& tenant, const proto::IndexRemoveRequest& request,
                            int64_t now_ms);
  /// Drops the scopes of the tenant that have this owner, or all if it is empty.
  Status purge(const std::string& tenant, const std::string& owner, proto::IndexPurgeReply* reply);
  /// Removes some expired entries. False if there were none, or the log refuses.
  bool expire(int64_t now_ms);

  void set_quotas(std::map<std::string, uint64_t> quota_bytes, uint64_t default_quota_bytes);
  void set_max_ages(std::map<std::string, std::chrono::seconds> by_tenant);
  void add_stats(IndexStoreStats* stats);

 private:
  /// What a change adds to a scope.
  struct Growth {
    const std::string& tenant;
    const std::string& scope_name;
    const Scope* scope = nullptr;  // null: it is new
    uint64_t added = 0;
    uint64_t freed = 0;
    const Entry* spared = nullptr;
  };

  uint64_t quota(const std::string& tenant) const TERRACE_REQUIRES(mutex);
  /// The bytes that the tenant may have now.
  uint64_t limit(const std::string& tenant) TERRACE_REQUIRES(mutex);
  /// Expired entries leave before live ones are evicted.
  void expire_for(const std::string& tenant, uint64_t bytes, int64_t now_ms)
      TERRACE_REQUIRES(mutex);
  bool expire_some(int64_t now_ms) TERRACE_REQUIRES(mutex);
  /// Commits the removals, the evictions that the growth needs, and what `write` adds for the
  /// scope with the given log.
  Status grow(const Growth& growth, Removals* removals,
              const std::function<void(uint64_t, Change*)>& write) TERRACE_REQUIRES(mutex);

  const uint64_t memory_bytes_;
  std::map<std::string, uint64_t> quota_bytes_ TERRACE_GUARDED_BY(mutex);
  uint64_t default_quota_bytes_ TERRACE_GUARDED_BY(mutex);
  std::map<std::string, std::chrono::seconds> max_ages_ TERRACE_GUARDED_BY(mutex);
};
}  // namespace terrace::vectors
