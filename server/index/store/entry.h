// One vector and what is stored with it. Indexes and snapshots share the entry with its scope, so
// they read the vector without a lock or a copy.
#pragma once
#include <atomic>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <vector>

namespace terrace::vectors {

class Scope;

/// The last notes of an entry, in one string: a byte with the length, then the note.
struct EntryNotes {
  std::string packed;
  uint32_t appended = 0;  // ever

  /// Drops the oldest note beyond kIndexEntryNotesKept.
  void append(std::string_view note);
  /// Oldest first. The views point into `packed`.
  std::vector<std::string_view> list() const;
};

struct Entry {
  // Constant once the entry is in its scope.
  std::unique_ptr<float[]> vector;  // of length 1
  int64_t expires_ms = 0;           // since 1970; 0: never
  std::atomic<bool> gone{false};    // an index may hold it for a while after that
  uint8_t key_bytes = 0;
  float worth = 1;
  uint64_t id = 0;
  uint64_t serial = 0;  // grows with each add to the store
  std::string key_and_data;
  Scope* scope = nullptr;  // valid until `gone`

  // Changed by the scope, under its lock and the store's.
  EntryNotes notes;
  uint32_t uses = 0;
  // Under the store's lock.
  uint32_t unindexed_at = 0;
  double rank = 0;  // for eviction

  std::string_view key() const { return std::string_view(key_and_data).substr(0, key_bytes); }
  std::string_view data() const { return std::string_view(key_and_data).substr(key_bytes); }
  bool expired(int64_t now_ms) const { return expires_ms != 0 && expires_ms <= now_ms; }
  bool live(int64_t now_ms) const { return !gone && !expired(now_ms); }
};
using EntryRef = std::shared_ptr<Entry>;
}  // namespace terrace::vectors
