// Where the bytes of a batch's objects are in the engine's pool. Pure.
#pragma once
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "client/pool_types.h"
#include "client/session/namespaces.h"
#include "kernels/engine/copy_piece.h"
#include "kernels/paged_copy.h"

namespace terrace {

class BlockMap {
 public:
  /// In place of a block's id: its bytes are not copied.
  static constexpr uint32_t kSkipped = ~uint32_t{0};
  /// kInvalidArgument: an engine's block ids do not match `objects` or the pool.
  static Status check_ids(std::span<const DeviceSegment> pool, std::span<const uint32_t> block_ids,
                          size_t objects);
  /// After check_ids(). Copies the description. `shape` has sections. kInvalidArgument: segments
  /// that do not add up to them; the message says which.
  static StatusOr<BlockMap> create(const ObjectShape& shape, std::span<const DeviceSegment> pool,
                                   std::span<const uint32_t> block_ids, size_t objects);
  /// The same for the chunks of a namespace. Each plane of a coded one must be contiguous in the
  /// pool.
  static StatusOr<BlockMap> create(const NamespaceInfo& ns, std::span<const DeviceSegment> pool,
                                   std::span<const uint32_t> block_ids, size_t objects);
  /// Of the chunks of a namespace. In a raw one it follows from the pool.
  const std::shared_ptr<const ObjectShape>& shape() const { return shape_; }
  /// Where this byte of an object is in the pool. Null: its block is skipped.
  std::byte* address(size_t object, uint64_t object_offset) const;
  uint64_t object_bytes() const {
    return stretches_.back().object_offset + stretches_.back().bytes;
  }
  uint64_t mean_piece_bytes() const { return object_bytes() / stretches_.size(); }
  /// Appends the copies between `outside` and the pool. `outside` stands for the bytes of object
  /// `object` from `object_offset` on, and must end within it. A gather writes to it.
  void add_pieces(size_t object, uint64_t object_offset, std::span<const std::byte> outside,
                  PagedDirection direction, std::vector<CopyPiece>* out) const;

 private:
  /// Bytes of every object that are contiguous in the pool.
  struct Stretch {
    uint64_t object_offset = 0;
    uint64_t bytes = 0;
    std::byte* address = nullptr;  // in block 0
    uint64_t block_stride = 0;
    uint32_t block = 0;  // index among the object's blocks
  };
  std::vector<Stretch>::const_iterator stretch_at(uint64_t object_offset) const;
  std::byte* address(size_t object, const Stretch& stretch) const;
  Status add_section(const SectionSpec& section, std::span<const DeviceSegment* const> segments);

  std::shared_ptr<const ObjectShape> shape_;
  std::vector<Stretch> stretches_;  // in the order of the object's bytes
  std::vector<uint32_t> block_ids_;
  uint32_t blocks_per_object_ = 0;
};
}  // namespace terrace
