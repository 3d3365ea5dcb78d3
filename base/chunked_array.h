// An array that grows without moving its items. It consists of fixed chunks, so growth never copies
// and never needs twice the memory. Thread-confined.
#pragma once
#include <sys/mman.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <new>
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
  /// Makes indices below `count` usable; new items are value-initialised. If their bytes are zero,
  /// a long step touches no memory, and so takes little time.
  void grow_to(uint32_t count) {
    if (size() < count) add_chunks((count - size() - 1) / kChunkItems + 1);
  }
  /// A hint that about so many items will follow at once. They then lie in huge pages, which makes
  /// random accesses faster. Only pages that items reach use memory.
  void reserve(uint32_t count) { map(count / kChunkItems, MADV_HUGEPAGE); }
  uint64_t memory_bytes() const { return uint64_t{size()} * sizeof(T); }

 private:
  static constexpr size_t kMappedBytesMin = size_t{1} << 20;
  struct Unmap {
    size_t bytes;
    void operator()(T* items) const { ::munmap(items, bytes); }
  };
  /// Memory for several chunks.
  struct Mapping {
    std::unique_ptr<T, Unmap> items;
    size_t chunks;
    size_t used_chunks;
  };

  static bool is_zero_by_default() {
    using Bytes = std::array<std::byte, sizeof(T)>;
    alignas(T) Bytes bytes{};
    if constexpr (std::is_trivially_copyable_v<T>) ::new (bytes.data()) T();
    return std::is_trivially_copyable_v<T> && bytes == Bytes{};
  }
  bool has_mapped_room() const {
    return !mappings_.empty() && mappings_.back().used_chunks < mappings_.back().chunks;
  }
  /// Without a mapping, the chunks come from the heap.
  void map(size_t chunks, int advice) {
    const size_t bytes = chunks * kChunkItems * sizeof(T);
    if (!std::is_trivially_destructible_v<T> || bytes < kMappedBytesMin || chunks < 2) return;
    void* const memory =
        ::mmap(nullptr, bytes, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
    if (memory == MAP_FAILED) return;
    (void)::madvise(memory, bytes, advice);
    mappings_.push_back({{static_cast<T*>(memory), Unmap{bytes}}, chunks, 0});
  }
  void add_chunks(size_t count) {
    if (!has_mapped_room()) map(count, MADV_NORMAL);
    for (; count > 0 && has_mapped_room(); --count) {
      Mapping& mapping = mappings_.back();
      chunks_.push_back(mapping.items.get() + mapping.used_chunks * kChunkItems);
      ++mapping.used_chunks;
      if (!is_zero_by_default()) std::uninitialized_value_construct_n(chunks_.back(), kChunkItems);
    }
    for (; count > 0; --count) {
      heap_chunks_.push_back(std::make_unique<T[]>(kChunkItems));
      chunks_.push_back(heap_chunks_.back().get());
    }
  }

  std::vector<T*> chunks_;
  std::vector<std::unique_ptr<T[]>> heap_chunks_;
  std::vector<Mapping> mappings_;
};
}  // namespace terrace
