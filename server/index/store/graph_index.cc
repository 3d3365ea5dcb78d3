#include "server/index/store/graph_index.h"

// The distance is ours, because hnswlib chooses its instructions when it is compiled. Its
// prefetches go too: they read past the end of a list of links.
#define NO_MANUAL_VECTORIZATION
#include <hnswlib/hnswlib.h>

#include <cstring>

#include "server/index/store/shared_mutex.h"
#include "server/index/store/vector_math.h"

namespace terrace::vectors {
namespace {
constexpr size_t kGraphLinks = 16;
constexpr size_t kGraphInsertWidth = 100;  // hnswlib's ef_construction
constexpr size_t kGraphSearchWidth = 128;  // hnswlib's ef

/// A node of the graph holds the address of its vector, so that the vector is in memory once.
class AddressSpace final : public hnswlib::SpaceInterface<float> {
 public:
  explicit AddressSpace(size_t dimensions) : dimensions_(dimensions) {}
  size_t get_data_size() override { return sizeof(const float*); }
  hnswlib::DISTFUNC<float> get_dist_func() override { return distance; }
  void* get_dist_func_param() override { return &dimensions_; }

 private:
  static float distance(const void* a, const void* b, const void* dimensions) {
    const float* first = nullptr;
    const float* second = nullptr;
    std::memcpy(&first, a, sizeof first);
    std::memcpy(&second, b, sizeof second);
    return -dot(first, second, *static_cast<const size_t*>(dimensions));
  }
  size_t dimensions_;
};

class GraphIndex final : public VectorIndex {
 public:
  explicit GraphIndex(uint32_t dimensions)
      : space_(dimensions), graph_(&space_, 1024, kGraphLinks, kGraphInsertWidth) {
    graph_.metric_hops = 0;  // hnswlib leaves them without a value
    graph_.metric_distance_computations = 0;
  }
  SearchKind kind() const override { return SearchKind::graph; }
  size_t size() const override {
    const ReadLock lock(&mutex_);
    return entries_.size();
  }

  void insert(std::span<const EntryRef> entries) override {
    for (const EntryRef& entry : entries) {
      const WriteLock lock(&mutex_);
      if (entries_.size() == graph_.max_elements_) graph_.resizeIndex(entries_.size() * 3 / 2);
      const float* vector = entry->vector.get();
      graph_.addPoint(&vector, entries_.size());
      entries_.push_back(entry);
    }
  }

  void search(const float* query, Nearest* nearest) const override {
    const ReadLock lock(&mutex_);
    // Looks further while most of what it finds is gone.
    for (size_t width = std::max(kGraphSearchWidth, 2 * nearest->count());; width *= 4) {
      size_t live = 0;
      for (const auto& [distance, label] : graph_.searchKnnCloserFirst(&query, width)) {
        live += entries_[label]->live(nearest->now_ms()) ? 1 : 0;
        nearest->offer(-distance, entries_[label]);
      }
      if (live >= std::max(kGraphSearchWidth / 2, nearest->count())) return;
      if (width >= entries_.size()) break;
    }
    // Few entries are left, or equal vectors have closed a part of the graph off.
    const size_t dimensions = *static_cast<const size_t*>(graph_.dist_func_param_);
    for (const EntryRef& entry : entries_) {
      if (!entry->gone) nearest->offer(dot(query, entry->vector.get(), dimensions), entry);
    }
  }

 private:
  AddressSpace space_;
  mutable SharedMutex mutex_;
  hnswlib::HierarchicalNSW<float> graph_ TERRACE_GUARDED_BY(mutex_);
  std::vector<EntryRef> entries_ TERRACE_GUARDED_BY(mutex_);  // by label
};
}  // namespace

std::shared_ptr<VectorIndex> make_graph_index(uint32_t dimensions) {
  return std::make_shared<GraphIndex>(dimensions);
}
}  // namespace terrace::vectors
