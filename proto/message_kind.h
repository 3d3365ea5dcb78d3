// The kinds of messages of data.proto, and the packed arrays inside them. The numbers are part of
// the wire format. Pure functions.
#pragma once
#include <array>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/chunk_key.h"
#include "base/fixed_vector.h"
#include "base/geometry.h"
#include "base/limits.h"
#include "base/region.h"
#include "base/status.h"

namespace terrace {

/// Version of the control and data protocols together. A node refuses a session of another version.
inline constexpr uint32_t kProtocolVersion = 2;

enum class MessageKind : uint16_t {
  lookup_request = 1,
  lookup_reply = 2,
  match_request = 3,
  match_reply = 4,
  fetch_request = 5,
  fetch_reply = 6,
  put_request = 7,
  put_admission = 8,
  put_source = 9,
  put_reply = 10,
  erase_request = 11,
  erase_reply = 12,
  list_request = 13,
  list_reply = 14,
  release_lease = 15,
  cancel_request = 16,
  touch_keys = 17,
  view_request = 18,
  view_reply = 19,
  release_views = 20,
  generate_request = 21,
  generate_reply = 22,
  release_right = 23,
  call_back_device = 24,
  give_back_device = 25,
  prompt_used = 26,
  add_hints = 27,
  describe_request = 28,
  describe_reply = 29,
  prefetch_request = 30,
  prefetch_reply = 31,
  load_report = 32,
  leave_request = 33,  // from a full node to its idlest client; it has no body
};

/// True for requests whose reply a step of the engine waits for, and for these replies.
constexpr bool is_urgent(MessageKind kind) {
  return (kind >= MessageKind::lookup_request && kind <= MessageKind::match_reply) ||
         kind == MessageKind::view_request || kind == MessageKind::view_reply;
}

/// The encoded result of a lookup for one key.
struct WireInfo {
  StatusCode code = StatusCode::kNotFound;
  TierMask tiers = 0;
  uint16_t sections = 0;
  uint32_t load_us = 0;
  uint64_t bytes = 0;
  uint64_t generation = 0;
  bool operator==(const WireInfo&) const = default;
};
inline constexpr size_t kWireInfoBytes = 24;
inline constexpr size_t kWireFragmentBytes = 32;
inline constexpr size_t kWirePlaneBytes = 40;
inline constexpr size_t kWireSectionBytes = 12;

// Each pack_* encodes an array. Each unpack_* refuses lengths that are not a multiple of the entry,
// and counts over `max`; its kInvalidArgument names the limit.
std::string pack_infos(std::span<const WireInfo> infos);
StatusOr<std::vector<WireInfo>> unpack_infos(std::string_view bytes, size_t max);
std::string pack_keys(std::span<const ChunkKey> keys);
/// The keys are not copied: the span points into `bytes`.
StatusOr<std::span<const ChunkKey>> view_keys(std::string_view bytes, size_t max);
std::string pack_fragments(std::span<const Fragment> fragments);
StatusOr<std::vector<Fragment>> unpack_fragments(std::string_view bytes, size_t max);
std::string pack_planes(std::span<const PoolPlane> planes);
StatusOr<std::vector<PoolPlane>> unpack_planes(std::string_view bytes, size_t max);
std::string pack_sections(std::span<const SectionSpec> sections);
/// Also refuses unknown kinds and codecs, zero lengths, and a sum over kObjectBytesMax.
StatusOr<std::vector<SectionSpec>> unpack_sections(std::string_view bytes);
std::string pack_ids(std::span<const uint64_t> ids);
StatusOr<std::vector<uint64_t>> unpack_ids(std::string_view bytes, size_t max);
std::string pack_words(std::span<const uint32_t> words);
StatusOr<std::vector<uint32_t>> unpack_words(std::string_view bytes, size_t max);

/// The units that one frame's payload can touch.
inline constexpr size_t kUnitsPerFrameMax = kFramePayloadBytesMax / kCrcUnitBytes + 1;

/// A run of bytes of one section. A data frame of a fetch carries one or more, in payload order.
struct Delivery {
  uint32_t item = 0;  // index in the FetchRequest
  uint32_t section = 0;
  uint64_t offset = 0;         // in the section
  uint64_t object_offset = 0;  // the same position in the object's logical bytes
  uint32_t bytes = 0;
  Tier tier = Tier::dram;
  // One per CRC unit that the run touches. If the run contains only a part of the unit, it is the
  // CRC of that part.
  FixedVector<uint32_t, kUnitsPerFrameMax> crcs;
  bool operator==(const Delivery&) const = default;
};
std::string pack_deliveries(std::span<const Delivery> deliveries);
/// At most `count_max`. The number of CRCs must match offset and bytes.
StatusOr<std::vector<Delivery>> unpack_deliveries(std::string_view bytes,
                                                  uint32_t count_max = kDeliveriesPerFrameMax);
/// Number of CRC units that [offset, offset + bytes) of a section touches.
uint32_t units_touched(uint64_t offset, uint64_t bytes);
}  // namespace terrace
