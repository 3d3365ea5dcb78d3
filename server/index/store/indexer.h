// Gives each scope the kind of index that its size asks for, and keeps the index filled. A new
// index is built beside the old one, which answers the searches until then.
#pragma once
#include <cstdint>
#include <map>
#include <memory>
#include <vector>

#include "server/index/store/index_store.h"
#include "server/index/store/store_state.h"

namespace terrace::vectors {

/// Thread-safe.
class Indexer {
 public:
  /// `state` outlives the indexer.
  Indexer(StoreState* state, const IndexStoreOptions& options);

  /// Call it after a scope has grown. True if step() has work in it.
  bool notice(const ScopeRef& scope);
  /// Moves up to `count` entries into the scope's index, if that is of this kind. False if there
  /// were none. The caller holds no lock.
  bool fill(Scope* scope, SearchKind kind, size_t count);
  /// Does a part of the work of each scope. False if there was none. One thread at a time.
  bool step();
  void add_stats(IndexStoreStats* stats);

 private:
  SearchKind kind_for(size_t entries, size_t dimensions, SearchKind current) const;
  std::vector<ScopeRef> watched();
  bool step(Scope* scope);
  void rebuild(Scope* scope, SearchKind kind);
  bool still_wanted(const Scope& scope, uint64_t epoch, SearchKind kind) const;

  StoreState* const state_;
  const uint64_t exact_bytes_max_;
  const uint64_t binary_entries_min_;
  Mutex mutex_;  // taken after the store's lock
  /// By log: the scopes that have or need an index.
  std::map<uint64_t, std::weak_ptr<Scope>> watched_ TERRACE_GUARDED_BY(mutex_);
};
}  // namespace terrace::vectors
