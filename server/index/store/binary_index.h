// The index of the largest scopes, as in REIS: lists of binary codes, a scan of the nearest lists
// by Hamming distance, and a second ranking by the full vectors.
//
// A code holds the signs of the rotated difference between a vector and its centroid, so it tells
// apart vectors of one cluster too. It gives an estimate of the similarity with a known error (Gao
// and Long 2024, RaBitQ). The error decides which vectors are ranked again.
#pragma once
#include <cstdint>
#include <span>
#include <vector>

#include "server/index/store/centroids.h"
#include "server/index/store/shared_mutex.h"
#include "server/index/store/vector_index.h"

namespace terrace::vectors {

class BinaryIndex final : public VectorIndex {
 public:
  /// `next_serial`: the store's when the centroids were trained. It names them in the files.
  /// `trained_on`: the entries that the scope had then.
  BinaryIndex(Centroids centroids, uint64_t next_serial, uint64_t trained_on);

  SearchKind kind() const override { return SearchKind::binary; }
  size_t size() const override;
  void insert(std::span<const EntryRef> entries) override;
  void search(const float* query, Nearest* nearest) const override;

  /// insert() for entries whose lists are known.
  void insert(std::span<const EntryRef> entries, std::span<const uint16_t> lists);
  /// Learns from searches for some of its own entries how far a search must look. Call it before
  /// other threads get the index.
  void calibrate(std::span<const EntryRef> sample);
  void set_border_share(float share) { border_share_ = share; }
  /// A list is scanned if its border is nearer to the query than this share of the distance to the
  /// result. The more dimensions the data really fills, the smaller it is.
  float border_share() const { return border_share_; }
  /// Releases the entries that are gone.
  void sweep();
  std::vector<EntryRef> members(size_t list) const;
  /// Whether most entries are newer than the centroids, or most of the older ones are gone.
  bool outdated() const;

  const Centroids& centroids() const { return centroids_; }
  uint64_t next_serial() const { return next_serial_; }
  uint64_t trained_on() const { return trained_on_; }

 private:
  struct List {
    AlignedVector<uint64_t> codes;  // see place_of_word()
    std::vector<EntryRef> entries;
  };
  struct Probe;

  void search(const float* query, float border_share, size_t scanned_max, Nearest* nearest) const;
  void estimate(size_t list, Probe* probe) const TERRACE_REQUIRES_SHARED(mutex_);
  void rank_again(const List& list, Probe* probe) const;

  const Centroids centroids_;
  const uint64_t next_serial_;
  const uint64_t trained_on_;
  const size_t bits_;             // of a code
  const size_t words_;            // of a code, with its factors
  AlignedVector<float> rotated_;  // the centroids; constant
  float border_share_ = 1;
  mutable SharedMutex mutex_;
  std::vector<List> lists_ TERRACE_GUARDED_BY(mutex_);
  size_t size_ TERRACE_GUARDED_BY(mutex_) = 0;
  size_t newer_ TERRACE_GUARDED_BY(mutex_) = 0;  // than the centroids
};
}  // namespace terrace::vectors
