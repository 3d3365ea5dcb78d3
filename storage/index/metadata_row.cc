#include <algorithm>
#include <span>
#include <string>

#include "base/bytes.h"
#include "base/system/crc32c.h"
#include "storage/format/extent_encoding.h"
#include "storage/index/metadata_store.h"

namespace terrace {
namespace {

// Layout: version u8, flags u8, extents u8, reserved u8, six numbers, the extents, the position
// (version 5), the worth (from version 4), a retention record (from version 3, if the retention is
// not the default), CRC32C. docs/reference/formats.md specifies it.
constexpr uint8_t kRowVersion = 1;
// As version 1, with extents on other devices than device 0.
constexpr uint8_t kVersionWithDevice = 2;
constexpr uint8_t kVersionKept = 3;      // a retention record follows the extents
constexpr uint8_t kVersionWorth = 4;     // a worth follows the extents, then retention if any
constexpr uint8_t kVersionPosition = 5;  // position and spare copy, then as version 4
constexpr size_t kPositionBytes = 1 + 8 + 8 + 2;  // with the number of spare extents
constexpr uint8_t kExtentsComplete = 1;
constexpr size_t kRowFixedBytes = 4 + 3 * 8 + 3 * 4;
constexpr size_t kRowExtentBytes = 8;
constexpr size_t kRowCrcBytes = 4;
constexpr size_t kRowBytesMax = 160;
constexpr size_t kVariableMax = kRowBytesMax - kRowKeyBytes - kRowFixedBytes - kRowCrcBytes;
static_assert(kRowExtentsMax * kRowExtentBytes <= kVariableMax, "a row is at most 160 bytes");
static_assert(kWorthRecordBytes + kRetentionRecordMax + 2 * kRowExtentBytes <= kVariableMax,
              "a header lies in the first extents");

bool has_prompt_fields(const MetadataRow& row) {
  return row.position.known() || row.spare;
}

/// They come on top of kRowBytesMax.
size_t further_bytes(const MetadataRow& row) {
  const size_t of_position = has_prompt_fields(row) ? kPositionBytes : 0;
  const size_t of_spare =
      row.spare ? kRowCrcBytes + row.spare->extents.size() * kRowExtentBytes : 0;
  return (row.kept ? row.kept->further_bytes() : 0) + of_position + of_spare;
}

uint32_t row_crc(std::string_view key, std::string_view value) {
  return crc32c(value, crc32c(key));
}

bool at_first_device(const MetadataRow& row) {
  const size_t kept = std::min(row.extents.size(), kRowExtentsMax);
  return std::all_of(row.extents.begin(), row.extents.begin() + static_cast<ptrdiff_t>(kept),
                     [](const Extent& e) { return e.device == 0; });
}

Status damaged_row(const std::string& what) {
  return error(StatusCode::kDataLoss, "index row: " + what);
}

uint8_t version_of(const MetadataRow& row) {
  if (has_prompt_fields(row)) return kVersionPosition;
  if (row.worth != 0) return kVersionWorth;
  if (row.kept && !row.kept->plain()) return kVersionKept;
  return at_first_device(row) ? kRowVersion : kVersionWithDevice;
}

void encode_prompt_fields(const MetadataRow& row, ByteWriter* out) {
  out->u8(static_cast<uint8_t>(row.position.kind));
  out->u64(row.position.unit);
  out->u64(row.position.before);
  out->u16(static_cast<uint16_t>(row.spare ? row.spare->extents.size() : 0));
  if (!row.spare) return;
  out->u32(row.spare->header_crc);
  encode_extents(row.spare->extents, out);
}

Status decode_prompt_fields(std::string_view bytes, MetadataRow* row) {
  ByteReader in(bytes);
  row->position.kind = UnitKind{in.u8()};
  row->position.unit = in.u64();
  row->position.before = in.u64();
  const uint16_t extents = in.u16();
  if (extents > 0) {
    row->spare.emplace().header_crc = in.u32();
    decode_extents(&in, extents, &row->spare->extents);
  }
  const bool good = in.ok() && has_prompt_fields(*row) && row->position.kind <= kLastUnitKind;
  return good ? ok_status() : damaged_row("its position or its spare copy");
}

std::string encode_hints(const MetadataRow& row) {
  ByteWriter out;
  if (has_prompt_fields(row)) encode_prompt_fields(row, &out);
  if (version_of(row) >= kVersionWorth) out.u32(row.worth);
  if (row.kept && !row.kept->plain()) out.raw(encode_retention(*row.kept));
  return out.take();
}

/// Default values are never written, because a row without hints has an older version. So they are
/// rejected here.
Status decode_hints(std::string_view bytes, uint8_t version, MetadataRow* row) {
  if (version == kVersionPosition) {
    TERRACE_RETURN_IF_ERROR(decode_prompt_fields(bytes, row));
    bytes.remove_prefix(further_bytes(*row));
  }
  if (version >= kVersionWorth) {
    ByteReader in(bytes);
    row->worth = in.u32();
    const bool is_default = version == kVersionWorth && row->worth == 0;
    if (!in.ok() || is_default || !unpack_worth(row->worth)) return damaged_row("its worth");
    bytes.remove_prefix(kWorthRecordBytes);
    if (bytes.empty()) return ok_status();
  }
  size_t used = 0;
  row->kept = decode_retention(bytes, &used);
  const bool good = row->kept && !row->kept->plain() && used == bytes.size();
  return good ? ok_status() : damaged_row("its retention");
}
}  // namespace

MetadataRow row_of_spare(MetadataRow row) {
  row.extents = std::move(row.spare->extents);
  row.extents_complete = true;
  row.header_crc = row.spare->header_crc;
  row.spare.reset();
  return row;
}

std::string row_key(NamespaceId ns, const ChunkKey& key) {
  std::string out;
  out.reserve(kRowKeyBytes);
  const auto id = static_cast<uint32_t>(ns);
  for (int shift = 24; shift >= 0; shift -= 8) out += static_cast<char>(id >> shift & 0xFF);
  out.append(reinterpret_cast<const char*>(key.digest.data()), key.digest.size());
  return out;
}

std::string encode_row(const MetadataRow& row) {
  const std::string hints = encode_hints(row);
  const size_t room = (kVariableMax + further_bytes(row) - hints.size()) / kRowExtentBytes;
  const size_t count = std::min({row.extents.size(), kRowExtentsMax, room});
  const bool complete = row.extents_complete && count == row.extents.size();
  ByteWriter out;
  out.reserve(kRowBytesMax);
  out.u8(version_of(row));
  out.u8(complete ? kExtentsComplete : 0);
  out.u8(static_cast<uint8_t>(count));
  out.u8(0);  // reserved
  out.u64(row.generation);
  out.u64(row.logical_bytes);
  out.u64(row.stored_bytes);
  out.u32(row.sections);
  out.u32(row.header_crc);
  out.u32(row.header_bytes);
  encode_extents(std::span(row.extents).first(count), &out);
  out.raw(hints);
  std::string value = out.take();
  ByteWriter crc;
  crc.u32(row_crc(row_key(row.ns, row.key), value));
  return std::move(value) + crc.take();
}

StatusOr<MetadataRow> decode_row(std::string_view key, std::string_view value) {
  MetadataRow row;
  TERRACE_RETURN_IF_ERROR(decode_row(key, value, &row));
  return row;
}

Status decode_row(std::string_view key, std::string_view value, MetadataRow* into) {
  if (key.size() != kRowKeyBytes)
    return damaged_row("key of " + std::to_string(key.size()) + " bytes");
  if (value.size() < kRowFixedBytes + kRowCrcBytes) {
    return damaged_row(std::to_string(value.size()) + " bytes");
  }
  const size_t body = value.size() - kRowCrcBytes;
  if (ByteReader(value.substr(body)).u32() != row_crc(key, value.substr(0, body))) {
    return damaged_row("checksum differs");
  }
  ByteReader in(value.substr(0, body));
  const uint8_t version = in.u8();
  if (version < kRowVersion || version > kVersionPosition) {
    return damaged_row("version " + std::to_string(version));
  }
  const uint8_t flags = in.u8();
  const uint8_t extents = in.u8();
  const uint8_t reserved = in.u8();
  if ((flags & ~kExtentsComplete) != 0 || reserved != 0) return damaged_row("unknown flags");
  const size_t plain_bytes = kRowFixedBytes + extents * kRowExtentBytes;
  const bool hints = version >= kVersionKept;
  const bool fits = hints ? body > plain_bytes : body == plain_bytes;
  if (extents > kRowExtentsMax || !fits) {
    return damaged_row(std::to_string(extents) + " extents in " + std::to_string(body) + " bytes");
  }
  MetadataRow& row = *into;
  row.kept.reset();
  row.worth = 0;
  row.position = {};
  row.spare.reset();
  uint32_t id = 0;
  for (size_t i = 0; i < 4; ++i) id = id << 8 | static_cast<unsigned char>(key[i]);
  row.ns = static_cast<NamespaceId>(id);
  std::memcpy(row.key.digest.data(), key.data() + 4, row.key.digest.size());
  row.extents_complete = (flags & kExtentsComplete) != 0;
  row.generation = in.u64();
  row.logical_bytes = in.u64();
  row.stored_bytes = in.u64();
  row.sections = in.u32();
  row.header_crc = in.u32();
  row.header_bytes = in.u32();
  decode_extents(&in, extents, &row.extents);
  if (!hints && at_first_device(row) != (version == kRowVersion)) {
    return damaged_row("devices of another version");
  }
  if (hints) {
    TERRACE_RETURN_IF_ERROR(
        decode_hints(value.substr(plain_bytes, body - plain_bytes), version, &row));
  }
  if (key.size() + value.size() > kRowBytesMax + further_bytes(row)) {
    return damaged_row(std::to_string(value.size()) + " bytes");
  }
  return ok_status();
}
}  // namespace terrace
