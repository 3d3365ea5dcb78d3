// The memory of one slab: a memfd. Its data is mapped at an address of the arena, its header and
// directory at another one. Confined to one thread at a time.
#pragma once
#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>

#include "base/status.h"
#include "base/system/handle.h"
#include "storage/format/slab_format.h"

namespace terrace {

/// The name of a slab's file at the keeper.
std::string slab_name(const std::array<std::byte, 16>& uuid);
/// Returns the file's memory to the machine. A process that still maps the file sees zeros from now
/// on.
void give_memory_back(const Fd& file, uint64_t bytes);

/// The kinds of huge pages that a slab may use.
struct HugePages {
  bool reserved = false;
  bool transparent = false;
};

class SlabMemory {
 public:
  /// `data`: the address of the slab's data. The `bytes` of address space there belong to the
  /// caller. `numa_node`: the node that its pages should come from.
  SlabMemory(std::byte* data, uint64_t first_block, uint64_t bytes, HugePages huge_pages,
             std::optional<uint32_t> numa_node)
      : data_(data),
        first_block_(first_block),
        bytes_(bytes),
        huge_pages_(huge_pages),
        numa_node_(numa_node) {}
  SlabMemory(const SlabMemory&) = delete;
  SlabMemory& operator=(const SlabMemory&) = delete;

  /// Maps a new memfd of zeros with a new header. This replaces the current memfd, which must not
  /// be in use any more; other mappings of it show zeros from now on. `owner` and `epoch`: as in
  /// SlabHeader. kResourceExhausted: no memory or descriptors. Then nothing is mapped, and the
  /// caller may try again.
  Status map(const std::array<std::byte, 16>& owner, uint64_t epoch);
  /// Maps a memfd of an earlier run with its contents. Nothing may be mapped yet. `header`: the
  /// header of this memfd, which must fit the slab. Takes `file` on success. kResourceExhausted:
  /// the memfd cannot be mapped.
  Status adopt(Fd* file, const SlabHeader& header);
  /// Unmaps the memfd and returns its memory to the machine; map() may follow. `locked`: as in
  /// populate().
  void drop(std::atomic<uint64_t>* locked);
  /// False if nothing is mapped.
  bool mapped() const { return static_cast<bool>(fd_); }
  /// Unmaps the memfd and returns it. The memory must not be in use any more.
  Fd take_file();
  /// Touches every page, and locks it if `lock` is set and the machine allows it, until `stop`.
  /// `locked` counts the locked bytes of all slabs. kResourceExhausted: the machine has no memory
  /// for some pages, and the kernel would kill a process that uses them. The caller may try again.
  Status populate(bool lock, const std::atomic<bool>& stop, std::atomic<uint64_t>* locked);
  /// Why the last populate() has left small pages where it asked for transparent huge ones.
  const Status& huge_page_refusal() const { return huge_page_refusal_; }
  /// Opens a descriptor that can neither write the memfd nor map it writable. kUnavailable: there
  /// is no /proc; kResourceExhausted: no descriptors.
  StatusOr<Fd> open_read_only() const;
  /// The name of the file at the keeper.
  std::string name() const { return slab_name(uuid_); }
  const Fd& file() const { return fd_; }
  /// See kSlabClaimOffset.
  std::atomic<uint64_t>& claim_word() const;
  /// One entry for each data block.
  std::span<SlabDirectoryEntry> directory() const;
  /// Unmaps the header and the directory. The data's addresses belong to the caller.
  void unmap_meta();

  std::span<std::byte> data() const { return {data_, bytes_}; }
  std::span<std::byte> meta() const { return {meta_, slab_data_offset(bytes_)}; }
  /// The entry of arena block `block`, which must be in this slab.
  SlabDirectoryEntry& entry(uint32_t block) const;

 private:
  Status map_from(const Fd& fd);
  void let_go();
  void prefer_node();

  std::byte* const data_;
  const uint64_t first_block_;
  const uint64_t bytes_;
  const HugePages huge_pages_;
  const std::optional<uint32_t> numa_node_;
  Fd fd_;
  std::array<std::byte, 16> uuid_{};
  std::byte* meta_ = nullptr;
  Status huge_page_refusal_;
  uint64_t locked_ = 0;  // locked bytes of this slab
};
}  // namespace terrace
