// The entries and notes of one scope, and their search.
#pragma once
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/status.h"
#include "proto/index.pb.h"
#include "server/index/store/shared_mutex.h"
#include "server/index/store/vector_index.h"

namespace terrace::vectors {

/// Callers choose the ids, so the hash has a secret seed.
struct IdHash {
  size_t operator()(uint64_t id) const noexcept;
};

/// The const methods are thread-safe. All others need the store's lock, and so does `books`. They
/// stop searches only for short steps.
class Scope {
 public:
  /// What searches do not need.
  struct Books {
    std::unordered_map<uint64_t, EntryRef, IdHash> entries;
    uint64_t bytes = 0;  // that count against the quota
    std::string owner;   // the namespace by which a purge selects the scope; empty: unknown
    /// Grows when the scope loses all entries. An index of an earlier epoch is of no use.
    uint64_t epoch = 0;
    /// While an index is built: the entries that have come since.
    std::optional<std::vector<EntryRef>> arrivals;
  };

  /// `log` names the scope in the files, and its notes to clients.
  Scope(uint64_t log, std::string tenant, std::string name);
  uint64_t log() const { return log_; }
  const std::string& tenant() const { return tenant_; }
  const std::string& name() const { return name_; }

  /// `query` has length 1. kFailedPrecondition if the entries have other dimensions.
  Status search(std::span<const float> query, size_t count, int64_t now_ms,
                proto::IndexSearchReply* reply) const;
  void read_notes(uint64_t sequence, proto::IndexReadNotesReply* reply) const;
  /// kFailedPrecondition if the scope has entries of other dimensions.
  Status check_dimensions(size_t dimensions) const;
  /// 0 without entries.
  uint32_t dimensions() const;
  /// The sequence of the next note.
  uint64_t next_note() const;
  /// The note that the next one replaces, if any.
  std::optional<std::string> note_to_drop() const;
  /// The uses and notes of an entry that is or was in this scope.
  std::pair<uint32_t, EntryNotes> history(const Entry& entry) const;
  std::shared_ptr<VectorIndex> index() const;
  /// Entries that are not in the index. Searches compare the query with each of them.
  size_t unindexed() const;
  std::vector<EntryRef> some_unindexed(size_t count) const;

  /// The id is not in the scope.
  void add(const EntryRef& entry, uint32_t dimensions);
  void remove(Entry* entry);
  void set_history(Entry* entry, uint32_t uses, EntryNotes notes);
  void append_note(uint64_t sequence, std::string_view note);
  /// These entries are in the index now.
  void mark_indexed(std::span<const EntryRef> entries);
  /// `index` may be null. `unindexed` has all entries that it lacks.
  void set_index(std::shared_ptr<VectorIndex> index, std::span<const EntryRef> unindexed);
  std::vector<EntryRef> all_entries();

  Books books;
  /// Held while entries move into the index, so that none does twice. Taken before other locks.
  Mutex filling;

 private:
  struct Unindexed {
    const float* vector;  // here too, so that a scan does not touch the entry
    EntryRef entry;
  };
  Status check_dimensions_locked(size_t dimensions) const TERRACE_REQUIRES_SHARED(mutex_);
  void drop_unindexed(const Entry& entry) TERRACE_REQUIRES(mutex_);

  const uint64_t log_;
  const std::string tenant_;
  const std::string name_;
  mutable SharedMutex mutex_;
  uint32_t dimensions_ TERRACE_GUARDED_BY(mutex_) = 0;
  std::shared_ptr<VectorIndex> index_ TERRACE_GUARDED_BY(mutex_);
  std::vector<Unindexed> unindexed_ TERRACE_GUARDED_BY(mutex_);
  std::vector<std::string> notes_ TERRACE_GUARDED_BY(mutex_);  // a ring
  size_t oldest_note_ TERRACE_GUARDED_BY(mutex_) = 0;          // its place in the ring
  uint64_t next_note_ TERRACE_GUARDED_BY(mutex_) = 0;
};
using ScopeRef = std::shared_ptr<Scope>;

/// Never 0.
uint64_t random_id();
}  // namespace terrace::vectors
