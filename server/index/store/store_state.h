// What the calls and the threads of a store share.
#pragma once
#include <atomic>
#include <memory>

#include "server/index/store/catalog.h"
#include "server/index/store/journal.h"

namespace terrace::vectors {

struct StoreState {
  ScopeNames names;
  /// The store's lock. Changes hold it; searches never do.
  Mutex mutex;
  Catalog catalog TERRACE_GUARDED_BY(mutex){&names};
  std::unique_ptr<Journal> journal;  // null: memory only
  std::atomic<bool> stopping{false};

  Status log(Change* change) TERRACE_REQUIRES(mutex) {
    return journal && change->records() > 0 ? journal->append(change) : ok_status();
  }
  /// Logs the change, then makes it.
  Status commit(Change* change) TERRACE_REQUIRES(mutex) {
    TERRACE_RETURN_IF_ERROR(log(change));
    catalog.apply(change->finish());
    return ok_status();
  }
};
}  // namespace terrace::vectors
