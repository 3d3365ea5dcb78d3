// All tenants, scopes and entries in memory: what they cost, and in which order they leave.
#pragma once
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <tuple>
#include <unordered_map>
#include <utility>
#include <vector>

#include "server/index/store/records.h"
#include "server/index/store/scope.h"

namespace terrace::vectors {

// What counts against a quota, in bytes. The constants stand for the structures around the data.
inline uint64_t entry_cost(size_t dimensions, size_t other_bytes) {
  return 448 + dimensions * sizeof(float) + other_bytes;
}
inline uint64_t entry_cost(size_t dimensions, const Entry& entry) {
  return entry_cost(dimensions, entry.key_and_data.size() + entry.notes.packed.size());
}
inline uint64_t scope_cost(std::string_view tenant, std::string_view name) {
  return 640 + tenant.size() + name.size();
}
inline uint64_t scope_note_cost(std::string_view note) {
  return 64 + note.size();
}

/// Finds scopes by name without the store's lock. Thread-safe.
class ScopeNames {
 public:
  /// Null if there is none.
  ScopeRef find(std::string_view tenant, std::string_view name) const;
  void insert(const ScopeRef& scope);
  void erase(const Scope& scope);

 private:
  using Name = std::pair<std::string_view, std::string_view>;  // points into the scope
  mutable SharedMutex mutex_;
  std::map<Name, ScopeRef> scopes_ TERRACE_GUARDED_BY(mutex_);
};

struct Tenant {
  struct ByRank {
    bool operator()(const Entry* a, const Entry* b) const {
      return std::tie(a->rank, a->serial, a) < std::tie(b->rank, b->serial, b);
    }
  };
  std::set<Entry*, ByRank> entries;  // the first is evicted first
  std::set<uint64_t> empty_scopes;   // they hold only notes
  uint64_t scopes = 0;
  uint64_t bytes = 0;
  uint64_t evicted = 0;
  uint64_t expired = 0;
};

/// Needs the store's lock.
class Catalog {
 public:
  struct ByExpiry {
    bool operator()(const Entry* a, const Entry* b) const {
      return std::tie(a->expires_ms, a->serial, a) < std::tie(b->expires_ms, b->serial, b);
    }
  };

  /// `names` outlives the catalog, which keeps it up to date.
  explicit Catalog(ScopeNames* names) : names_(names) {}

  /// False if the body is malformed. Skips a record about a scope or entry that is not there, and
  /// uses or notes that are there already.
  bool apply(const RecordHeader& header, std::string_view body);
  /// Applies what Change::finish() has returned.
  void apply(std::string_view change);
  /// In place of a damaged record: drops all that it may have removed.
  void apply_damaged(const RecordHeader& header);
  void clear();
  /// After the last record of the files: fills the binary indexes that they describe.
  void finish_loading();

  Tenant& tenant(const std::string& name) { return tenants_[name]; }
  const std::map<std::string, Tenant>& tenants() const { return tenants_; }
  const std::unordered_map<uint64_t, ScopeRef>& scopes() const { return scopes_; }
  const std::set<Entry*, ByExpiry>& expiring() const { return expiring_; }
  uint64_t bytes() const { return bytes_; }
  uint64_t next_serial() const { return next_serial_; }

 private:
  /// A binary index while the files are read. It gets its entries at the end.
  struct Loading {
    std::shared_ptr<BinaryIndex> index;
    std::vector<std::tuple<uint64_t, uint64_t, uint16_t>> lists;  // serial, id, list
  };

  bool create(uint64_t log, ByteReader* in);
  bool add(Scope* scope, ByteReader* in);
  bool set_history(Scope* scope, ByteReader* in);
  bool append_notes(Scope* scope, ByteReader* in);
  bool set_centroids(Scope* scope, ByteReader* in);
  bool set_lists(Scope* scope, ByteReader* in);
  void remove(Scope* scope, uint64_t id);
  void drop(uint64_t log);
  void charge(Scope* scope, uint64_t added, uint64_t freed);

  ScopeNames* const names_;
  std::map<std::string, Tenant> tenants_;
  std::unordered_map<uint64_t, ScopeRef> scopes_;  // by log
  std::set<Entry*, ByExpiry> expiring_;
  std::map<uint64_t, Loading> loading_;  // by log
  uint64_t bytes_ = 0;
  uint64_t next_serial_ = 1;
};
}  // namespace terrace::vectors
