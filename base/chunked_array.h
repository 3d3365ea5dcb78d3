// An array that grows without moving its items. It consists of fixed chunks, so growth never copies
// and never needs twice the memory. Thread-confined.
#pragma once
#include <sys/mman.h>

#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <memory>
#include <type_traits>
#include <vector>

namespace terrace {

template <class T, uint32_t kChunkItems = 16384>  // a power of two
class ChunkedArray {
 public:
  T& operator[](uint32_t i) { return chunks_[i / kChunkItems][i % kChunkItems]; }
  const T& operator[](uint32_t i) const { return chunks_[i / kChunkItems][i % kChunkItems]; }
  /// The number of items that exist.
  uint32_t size() const { return static_cast<uint32_t>(chunks_.size()) * kChunkItems; }
  /// Makes indices below `count` usable; new items are value-initialised.
  void grow_to(uint32_t count) {
    while (size() < count) add_chunk();
  }
  /// A hint that about so many items will follow at once. They then lie in huge pages, which makes
  /// random accesses faster. Only pages that items reach use memory. Only the first hint counts.
  void reserve(uint32_t count) {
    static_assert(std::is_trivially_destructible_v<T>);
    const size_t bytes = count * sizeof(T) / kHugePageBytes * kHugePageBytes;
    if (bytes == 0 || reserved_ != nullptr) return;
    reserved_.reset(static_cast<T*>(std::aligned_alloc(kHugePageBytes, bytes)));
    if (reserved_ == nullptr) return;
    (void)::madvise(reserved_.get(), bytes, MADV_HUGEPAGE);
    reserved_chunks_ = bytes / sizeof(T) / kChunkItems;
  }
  uint64_t memory_bytes() const { return uint64_t{size()} * sizeof(T); }

 private:
  static constexpr size_t kHugePageBytes = size_t{2} << 20;
  struct Free {
    void operator()(T* memory) const { std::free(memory); }
  };
  void add_chunk() {
    const size_t used = chunks_.size() - own_chunks_.size();
    if (reserved_ != nullptr && used < reserved_chunks_) {
      chunks_.push_back(reserved_.get() + used * kChunkItems);
      std::uninitialized_value_construct_n(chunks_.back(), kChunkItems);
      return;
    }
    own_chunks_.push_back(std::make_unique<T[]>(kChunkItems));
    chunks_.push_back(own_chunks_.back().get());
  }

  std::vector<T*> chunks_;
  std::vector<std::unique_ptr<T[]>> own_chunks_;  // those outside of reserved_
  std::unique_ptr<T, Free> reserved_;
  size_t reserved_chunks_ = 0;
};
}  // namespace terrace
