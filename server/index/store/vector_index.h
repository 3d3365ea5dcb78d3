// What the kinds of search have in common: the interface of an index, and the result of a search.
#pragma once
#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "server/index/store/entry.h"

namespace terrace::vectors {

/// The nearest live entries among those that were offered. Thread-confined.
class Nearest {
 public:
  struct Found {
    float similarity;
    EntryRef entry;
  };

  Nearest(size_t count, int64_t now_ms) : count_(count), now_ms_(now_ms) {}
  /// Takes an entry only once. Among equally near ones the newer comes first.
  void offer(float similarity, const EntryRef& entry) {
    if (similarity < bar() || !entry->live(now_ms_)) return;
    const auto same = [&](const Found& other) { return other.entry == entry; };
    if (std::any_of(found_.begin(), found_.end(), same)) return;
    const auto before = [&](const Found& other) {
      return other.similarity != similarity ? other.similarity > similarity
                                            : other.entry->serial > entry->serial;
    };
    found_.insert(std::partition_point(found_.begin(), found_.end(), before), {similarity, entry});
    if (found_.size() > count_) found_.pop_back();
  }
  bool full() const { return found_.size() == count_; }
  /// The similarity that an entry needs to get in.
  float bar() const { return full() ? found_.back().similarity : -2; }
  size_t count() const { return count_; }
  int64_t now_ms() const { return now_ms_; }
  /// Nearest first.
  const std::vector<Found>& found() const { return found_; }

 private:
  size_t count_;
  int64_t now_ms_;
  std::vector<Found> found_;
};

enum class SearchKind : uint8_t { exact, graph, binary };

/// Thread-safe. An insert stops searches for the time of one entry at most. Entries that are gone
/// stay in the index, and searches skip them.
class VectorIndex {
 public:
  virtual ~VectorIndex() = default;
  virtual SearchKind kind() const = 0;
  /// With the entries that are gone.
  virtual size_t size() const = 0;
  virtual void insert(std::span<const EntryRef> entries) = 0;
  /// `query` has length 1.
  virtual void search(const float* query, Nearest* nearest) const = 0;
};
}  // namespace terrace::vectors
