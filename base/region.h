// Types that describe registered memory and ranges of it. Values only.
#pragma once
#include <cstddef>
#include <cstdint>

namespace terrace {

/// Memory that a process registered for transfers. Unique within one session, never reused.
enum class RegionId : uint64_t {};

/// A range of a region that the peer registered.
struct RemoteSpan {
  RegionId region{};
  uint64_t offset = 0;
  uint64_t length = 0;  // bytes
  bool operator==(const RemoteSpan&) const = default;
};

/// Where a piece of an object is in registered memory: the `length` logical bytes from
/// `object_offset` are at `offset` of `region`.
struct Fragment {
  uint64_t object_offset = 0;
  RegionId region{};
  uint64_t offset = 0;
  uint64_t length = 0;
  bool operator==(const Fragment&) const = default;
};
static_assert(sizeof(Fragment) == 32, "travels as a packed array, docs/reference/formats.md");

/// One plane of a paged KV cache, as seen by the objects of a request. The tokens of a chunk are in
/// blocks b0, b1, ... Its first `block_bytes` logical bytes from `object_offset` are at `offset +
/// b0 * block_stride` of `region`, the next ones at `offset + b1 * block_stride`, and so on.
struct PoolPlane {
  uint64_t object_offset = 0;
  RegionId region{};
  uint64_t offset = 0;
  uint64_t block_stride = 0;  // bytes
  uint64_t block_bytes = 0;
  bool operator==(const PoolPlane&) const = default;
};
static_assert(sizeof(PoolPlane) == 40, "travels as a packed array, docs/reference/formats.md");
}  // namespace terrace
