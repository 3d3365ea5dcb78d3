#include "storage/shared/segments/manifest.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/system/crc32c.h"

namespace terrace {
namespace {

constexpr std::string_view kManifestMagic = "TMAN";
constexpr uint32_t kRecordIsRemoved = 1;
constexpr uint32_t kRecordHasIndex = 2;
constexpr size_t kManifestsKept = 4;   // beside the result of a compaction, if they are large
constexpr uint64_t kJoinsMergeAt = 2;  // times the bytes of the smaller ones

bool read_record(ByteReader* in, Manifest* into) {
  const SegmentId id{in->u64()};
  const uint32_t flags = in->u32();
  SegmentRecord record{.is_removed = (flags & kRecordIsRemoved) != 0, .used_s = in->u32()};
  const uint32_t erased = in->u32();
  if (erased > kSegmentObjectsMax) return false;
  for (uint32_t i = 0; i < erased; ++i) {
    const uint32_t member = in->u16();
    if (member >= kSegmentObjectsMax || (i > 0 && member <= record.erased.back())) return false;
    record.erased.push_back(member);
  }
  if ((flags & kRecordHasIndex) != 0) {
    std::optional<SegmentIndex> index = read_segment_index(in);
    if (!index || index->name.id != id) return false;
    record.index = std::make_shared<const SegmentIndex>(std::move(*index));
  }
  (*into)[id].merge(record);
  return in->ok();
}
}  // namespace

void SegmentRecord::merge(const SegmentRecord& other) {
  if (is_removed || other.is_removed) {
    *this = {.is_removed = true};
    return;
  }
  if (index == nullptr) index = other.index;
  used_s = std::max(used_s, other.used_s);
  if (other.erased.empty()) return;
  std::vector<uint32_t> both;
  std::ranges::set_union(erased, other.erased, std::back_inserter(both));
  erased = std::move(both);
}

bool SegmentRecord::has_erased(uint32_t member) const {
  return std::ranges::binary_search(erased, member);
}

void merge_into(Manifest* manifest, const Manifest& other) {
  for (const auto& [id, record] : other) (*manifest)[id].merge(record);
}

std::string encode_manifest(const Manifest& manifest) {
  ByteWriter out;
  out.raw(kManifestMagic);
  for (const auto& [id, record] : manifest) {
    out.u64(static_cast<uint64_t>(id));
    out.u32((record.is_removed ? kRecordIsRemoved : 0) | (record.index ? kRecordHasIndex : 0));
    out.u32(record.used_s);
    out.u32(static_cast<uint32_t>(record.erased.size()));
    for (const uint32_t member : record.erased) out.u16(static_cast<uint16_t>(member));
    if (record.index != nullptr) write_segment_index(*record.index, &out);
  }
  std::string bytes = out.take();
  const uint32_t crc = crc32c(bytes);
  ByteWriter with_crc(std::move(bytes));
  with_crc.u32(crc);
  return with_crc.take();
}

StatusOr<Manifest> decode_manifest(std::string_view bytes) {
  if (bytes.size() < kManifestMagic.size() + sizeof(uint32_t)) {
    return error(StatusCode::kDataLoss, "it is too short");
  }
  const std::string_view body = bytes.substr(0, bytes.size() - sizeof(uint32_t));
  const uint32_t crc = ByteReader(bytes.substr(body.size())).u32();
  if (!body.starts_with(kManifestMagic) || crc != crc32c(body)) {
    return error(StatusCode::kDataLoss, "its checksum differs");
  }
  Manifest manifest;
  for (ByteReader in(body.substr(kManifestMagic.size())); in.left() > 0;) {
    if (!read_record(&in, &manifest)) return error(StatusCode::kDataLoss, "a record is invalid");
  }
  return manifest;
}

std::string manifest_path(const ManifestName& name) {
  return std::string(kSharedManifests) + "/" + shared_token(name.id) + "." +
         shared_token(name.bytes);
}

std::optional<ManifestName> parse_manifest_name(std::string_view text) {
  const size_t dot = text.find('.');
  if (dot == std::string_view::npos) return std::nullopt;
  const std::optional<uint64_t> id = parse_shared_token(text.substr(0, dot));
  const std::optional<uint64_t> bytes = parse_shared_token(text.substr(dot + 1));
  if (!id || !bytes || *bytes == 0 || *bytes > kManifestBytesMax) return std::nullopt;
  return ManifestName{*bytes, *id};
}

std::vector<ManifestName> plan_compaction(const std::vector<ManifestName>& sorted) {
  if (sorted.size() <= kManifestsMax) return {};
  std::vector<ManifestName> inputs;
  uint64_t bytes = 0;
  for (const ManifestName& name : sorted) {
    const bool is_needed = inputs.size() + kManifestsKept < sorted.size();
    if (!is_needed && name.bytes > kJoinsMergeAt * bytes) break;
    inputs.push_back(name);
    bytes += name.bytes;
  }
  return inputs;
}
}  // namespace terrace
